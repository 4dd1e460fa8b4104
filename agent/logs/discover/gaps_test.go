package discover

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/logs/journal"
	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func TestGapInJournalNamesItsCause(t *testing.T) {
	const message = "lost connection after AUTH from unknown[198.18.0.1]"
	const notice = "Suppressed 9 messages from postfix.service"
	now := time.Now().Truncate(time.Second)
	for _, tt := range []struct {
		name        string
		linesInFile int
		record      []any
		want        string
	}{
		{"no gap", 1, []any{"MESSAGE", message}, ""},
		{"bypass", 1, nil, "bypass the journal"},
		{"untrusted user", 1, []any{"MESSAGE", message, "_UID", "65534"}, "untrusted user"},
		{"notice", 1, []any{"MESSAGE", notice, "SYSLOG_IDENTIFIER", "systemd-journald"}, "edit postfix.service`"},
		{"flood before the notice", 10_001, nil, "edit postfix@-.service`"},
		{"vacuum", 1, []any{"__REALTIME_TIMESTAMP", fmt.Sprint(now.Add(time.Second).UnixMicro())}, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			h := newMailHost(t)
			lines := slices.Repeat([]string{logtest.SyslogLine(now, message)}, tt.linesInFile)
			h.writeFile("mail.log", justNow, lines...)

			fields := append([]any{"__REALTIME_TIMESTAMP", fmt.Sprint(now.UnixMicro())}, tt.record...)
			record := logtest.JournalJSON(fields...)
			options := journal.Options{Command: []string{h.commandPrinting(record)}}
			log := Log{Copies: []string{h.opts.underRoot("mail.log")}, ActiveUnits: []string{"postfix@-.service"}}
			in := newCopiedJournal(log, tail.FileOptions{}, nil, options)
			t.Parallel()

			// The previous check was in the second of the lines' timestamps, but before they were written.
			since := now.Add(time.Second / 2)
			if err := os.Chtimes(log.Copies[0], since, now.Add(time.Second)); err != nil {
				t.Fatal(err)
			}

			got := FindGap(t.Context(), h.opts, []stream.Input{in}, maillog.Options{}, since)
			if !strings.Contains(got, tt.want) || tt.want == "" && got != "" {
				t.Errorf("FindGap = %q, want %q", got, tt.want)
			}
		})
	}
}
