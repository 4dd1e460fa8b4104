// Package storetest opens state files for the tests of components that save their own records.
package storetest

import (
	"path/filepath"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/health/healthtest"
	"github.com/mxshield/mxshield/agent/store"
)

// Open opens and loads the state file in dir, and closes it when the test ends. The returned Writer saves no block
// entries or scores.
func Open(t testing.TB, dir string) *store.Writer {
	t.Helper()
	log := healthtest.Logger(t)
	w, _, err := store.OpenWriter(store.WriterOptions{
		Path:     filepath.Join(dir, "state.db"),
		Node:     "mx1",
		Log:      log,
		Warnings: health.NewWarnings(log),
		Panics:   health.NewPanics(log),
		Table:    block.New(block.Options{Origin: "mx1"}),
		Publish:  func() {},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { w.Close() })

	discard := store.LoadFuncs{Entry: func(block.Entry) {}, BadEntry: func(err error) { t.Error(err) }}
	if _, err := w.Load(discard); err != nil {
		t.Fatal(err)
	}
	return w
}
