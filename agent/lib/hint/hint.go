// Package hint provides errors that carry advice on how to fix the problem. The commands print them on two lines,
// "error: ..." and "hint: ...".
package hint

import (
	"errors"
	"fmt"
	"strings"
)

// Error is an error with a hint. The hint is one imperative sentence without a final period.
type Error struct {
	Err  error
	Hint string
}

func (e *Error) Error() string { return e.Err.Error() }
func (e *Error) Unwrap() error { return e.Err }

// HintText returns the hint. [Of] also recognizes other error types that have this method.
func (e *Error) HintText() string { return e.Hint }

// New formats an error like [fmt.Errorf] and attaches a hint to it.
func New(hint, format string, args ...any) error {
	return &Error{fmt.Errorf(format, args...), hint}
}

// Add attaches a hint to err. If err already has a hint, that one is kept because it is more specific. Add returns err
// unchanged if err is nil or the hint is empty.
func Add(err error, hint string) error {
	if err == nil || hint == "" || Of(err) != "" {
		return err
	}
	return &Error{err, hint}
}

// Text returns the message of err followed by its hint in parentheses, for use in log lines and warnings.
func Text(err error) string {
	if h := Of(err); h != "" {
		return err.Error() + " (" + h + ")"
	}
	return err.Error()
}

// Of returns the hint of err, or "" if it has none. It applies [Adapt] to the hint.
func Of(err error) string {
	var h interface{ HintText() string }
	if errors.As(err, &h) {
		return Adapt(h.HintText())
	}
	return ""
}

// OneLine is like Text, but replaces line breaks with semicolons.
func OneLine(err error) string {
	return strings.ReplaceAll(Text(err), "\n", "; ")
}
