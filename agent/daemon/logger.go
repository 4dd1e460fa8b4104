package daemon

import (
	"encoding"
	"fmt"
	"io"
	"log/slog"
	"os"
	"reflect"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
)

// newLogger returns the agent's logger, which writes records of the given level and above to w.
func newLogger(w io.Writer, level slog.Level) *slog.Logger {
	toJournal := os.Getenv("JOURNAL_STREAM") != ""
	rewrite := func(groups []string, attr slog.Attr) slog.Attr {
		if toJournal && len(groups) == 0 && attr.Key == slog.TimeKey {
			return slog.Attr{} // the journal adds its own timestamp
		}
		if attr.Key == slog.MessageKey || attr.Key == "hint" { // in a container, advice names other commands
			return slog.String(attr.Key, hint.Adapt(attr.Value.String()))
		}
		if kind := attr.Value.Kind(); kind == slog.KindDuration || kind == slog.KindAny {
			attr.Value = slog.AnyValue(readableValue(attr.Value.Any()))
		}
		return attr
	}

	return slog.New(slog.NewTextHandler(w, &slog.HandlerOptions{Level: level, ReplaceAttr: rewrite}))
}

// readableValue formats a duration as in the config, and a slice with commas. It returns other values unchanged.
func readableValue(v any) any {
	switch v := v.(type) {
	case time.Duration:
		return hint.Duration(v)
	case []byte, error, fmt.Stringer, encoding.TextMarshaler: // these have their own text form
		return v
	}

	slice := reflect.ValueOf(v)
	if slice.Kind() != reflect.Slice {
		return v
	}
	items := make([]any, slice.Len())
	for i := range items {
		items[i] = readableValue(slice.Index(i).Interface())
	}
	return hint.List(items)
}
