package lab

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestRunPostfixAcceptsTheArgumentsOfBothReleases(t *testing.T) {
	docker := Docker{postfixRoot: t.TempDir()} // StartPostfix fails because this directory is empty
	for _, tt := range []struct {
		args         []any
		wantAccepted bool
	}{
		{[]any{Options{}}, true},
		{[]any{"mail", Options{}}, true},
		{[]any{"mail"}, false},
		{nil, false},
	} {
		err := docker.RunPostfix("mx", tt.args...)
		isAccepted := errors.Is(err, os.ErrNotExist) // the call got as far as StartPostfix
		if isAccepted != tt.wantAccepted {
			t.Errorf("RunPostfix(%v): %v; arguments accepted = %v, want %v", tt.args, err, isAccepted, tt.wantAccepted)
		}
	}
}

func TestStartFallsBackWithoutPostfix(t *testing.T) {
	l, topology := newTopology(t)
	t.Setenv("MXSHIELD_LAB_CACHE", os.DevNull) // Postfix cannot be installed there

	server, err := Start(t.Context(), topology.MX[0], filepath.Join(l.Dir(), "mta"), Options{}, nil)
	if err != nil {
		t.Fatalf("Start without Postfix: %v", err)
	}
	if _, isFallback := server.(*Fallback); !isFallback {
		t.Errorf("Start without Postfix returned a %T, want the fallback server", server)
	}
}
