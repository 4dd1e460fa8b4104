package hint_test

import (
	"errors"
	"fmt"
	"io"
	"testing"

	"github.com/mxshield/mxshield/agent/lib/hint"
)

func TestHintSurvivesWrapping(t *testing.T) {
	const advice = "start the agent as root"
	err := fmt.Errorf("read the log: %w", hint.New(advice, "open %s: %w", "mail.log", io.EOF))

	for _, tt := range []struct{ call, got, want string }{
		{"Of(err)", hint.Of(err), advice},
		{"Text(err)", hint.Text(err), "read the log: open mail.log: EOF (start the agent as root)"},
		{"Text(io.EOF)", hint.Text(io.EOF), "EOF"},
		{"Of(Add(err))", hint.Of(hint.Add(err, "try again")), advice},
		{"Of(Add(io.EOF))", hint.Of(hint.Add(io.EOF, "try again")), "try again"},
	} {
		if tt.got != tt.want {
			t.Errorf("%s = %q, want %q", tt.call, tt.got, tt.want)
		}
	}

	if !errors.Is(err, io.EOF) {
		t.Errorf("errors.Is(%v, io.EOF) = false, want true", err)
	}
	if got := hint.Add(io.EOF, ""); got != io.EOF {
		t.Errorf("Add with an empty hint = %#v, want the error unchanged", got)
	}
	if got := hint.Add(nil, "try again"); got != nil {
		t.Errorf("Add(nil) = %v, want nil", got)
	}
}
