package lab

import (
	"errors"
	"os"
	"testing"
)

func TestRunPostfixAcceptsTheArgumentsOfBothReleases(t *testing.T) {
	docker := Docker{postfixRoot: t.TempDir()} // StartPostfix fails because this directory is empty
	for _, c := range []struct {
		args []any
		want bool
	}{
		{[]any{Options{}}, true},
		{[]any{"mail", Options{}}, true},
		{[]any{"mail"}, false},
		{nil, false},
	} {
		err := docker.RunPostfix("mx", c.args...)
		if got := errors.Is(err, os.ErrNotExist); got != c.want {
			t.Errorf("RunPostfix(%v): %v; arguments accepted = %v, want %v", c.args, err, got, c.want)
		}
	}
}
