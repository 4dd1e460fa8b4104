package hint_test

import (
	"errors"
	"fmt"
	"io"
	"testing"

	"github.com/mxshield/mxshield/agent/hint"
)

func TestHintSurvivesWrapping(t *testing.T) {
	err := fmt.Errorf("read the log: %w", hint.New("start the agent as root", "open %s: %w", "mail.log", io.EOF))
	if got := hint.Of(err); got != "start the agent as root" {
		t.Errorf("the hint is %q", got)
	}
	if got := hint.Text(err); got != "read the log: open mail.log: EOF (start the agent as root)" {
		t.Errorf("Text returned %q", got)
	}
	if !errors.Is(err, io.EOF) {
		t.Error("the cause is lost")
	}
	if got := hint.Of(hint.Add(err, "try again")); got != "start the agent as root" {
		t.Errorf("the inner hint was replaced by %q", got)
	}
	if got := hint.Of(hint.Add(io.EOF, "try again")); got != "try again" {
		t.Errorf("the hint added to an error without one is %q", got)
	}
	if got := hint.Add(io.EOF, ""); got != io.EOF {
		t.Errorf("Add with an empty hint returned %#v", got)
	}
	if got := hint.Text(io.EOF); got != "EOF" {
		t.Errorf("without a hint: %q", got)
	}
	if hint.Add(nil, "try again") != nil {
		t.Error("Add(nil) returned an error")
	}
}
