package control

import (
	"bufio"
	"cmp"
	"encoding/json"
	"io"
	"net/http"
	"runtime/debug"
)

// writeJSON produces the same output as json.Encoder, but streams the rows of large responses one by one, whereas an
// Encoder buffers the whole text.
func writeJSON(to io.Writer, v any) error {
	w := &rowWriter{w: bufio.NewWriter(to)}
	switch v := v.(type) {
	case List:
		writeRows(w, `{"entries":`, v.Entries)
		w.writeValue(`,"total":`, v.Total)
		if v.LeftOut > 0 {
			w.writeValue(`,"left_out":`, v.LeftOut)
		}
		if v.Next != "" {
			w.writeValue(`,"next":`, v.Next)
		}
		w.writeString("}\n")
	case Reputation:
		w.writeValue(`{"now":`, v.Now)
		writeRows(w, `,"own":`, v.Own)
		writeRows(w, `,"events":`, v.Events)
		writeRows(w, `,"listings":`, v.Listings)
		if v.About != nil {
			w.writeValue(`,"about":`, v.About)
		}
		w.writeString("}\n")
	default:
		w.writeValue("", v)
		w.writeString("\n")
	}

	if w.err != nil {
		return w.err
	}
	return w.w.Flush()
}

// rowWriter writes JSON fragments and stops at the first error, which it retains.
type rowWriter struct {
	w   *bufio.Writer
	err error
}

func (w *rowWriter) writeString(s string) {
	if w.err == nil {
		_, w.err = w.w.WriteString(s)
	}
}

// writeValue writes prefix, followed by v in JSON.
func (w *rowWriter) writeValue(prefix string, v any) {
	w.writeString(prefix)
	b, err := json.Marshal(v)
	w.err = cmp.Or(w.err, err)
	if w.err == nil {
		_, w.err = w.w.Write(b)
	}
}

func writeRows[T any](w *rowWriter, prefix string, list []T) {
	if len(list) == 0 {
		w.writeValue(prefix, list)
		return
	}

	prefix += "["
	for i := range list {
		if w.err != nil {
			return // skip the remaining rows after a write error
		}
		w.writeValue(prefix, &list[i])
		prefix = ","
	}
	w.writeString("]")
}

// reply sends err if it is not nil, and otherwise v.
func (s *Server) reply(w http.ResponseWriter, v any, err error) {
	w.Header().Set("Content-Type", "application/json")
	if err != nil {
		e := toAPIError(err)
		w.WriteHeader(e.Status)
		v = e
	}

	if err := writeJSON(w, v); err != nil {
		s.log.Debug("cannot send control API response", "error", err)
	}
}

// recoverPanic turns a panic in the handler of r into a 500 response. The agent must keep running, because it protects
// the host. It must be called directly by defer.
func (s *Server) recoverPanic(w http.ResponseWriter, r *http.Request) {
	value := recover()
	if value == nil {
		return
	}

	what := r.Method + " " + r.URL.Path
	stack := debug.Stack()
	s.log.Error("recovered from panic in control API request", "request", what, "panic", value, "stack", string(stack))
	if s.onPanic != nil {
		(*s.onPanic)("control request "+what, value, stack)
	}

	// If part of the response has already been sent, the client sees a truncated response.
	s.reply(w, nil, &Error{
		Status: http.StatusInternalServerError,
		Text:   "internal error while handling the request; the agent is still running",
		Hint:   "please report this bug, with the details from `journalctl -u mxshield-agent`",
	})
}
