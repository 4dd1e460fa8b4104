package lab

import (
	"errors"
	"os"
	"path/filepath"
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

func TestStartFallsBackWithoutPostfix(t *testing.T) {
	l, topology := newTopology(t)
	t.Setenv("MXSHIELD_LAB_CACHE", os.DevNull)

	server, err := Start(t.Context(), topology.MX[0], filepath.Join(l.Dir(), "mta"), Options{}, nil)
	if _, isFallback := server.(*Fallback); !isFallback || err != nil {
		t.Errorf("Start returned %T and %v, want the fallback server", server, err)
	}
}
