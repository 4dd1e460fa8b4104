package datapath

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/health"
)

// The shield stays off even if the off marker cannot be written, until `mxshieldctl on` clears it.
func TestShieldStaysOffWhenMarkerCannotBeWritten(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	log := slog.New(slog.DiscardHandler)
	// The marker cannot be written, because its directory is a regular file.
	att := newAttachment(&Options{
		StateDir: file,
		Table:    block.New(block.Options{Origin: "mx1"}),
		Warnings: health.NewWarnings(log),
		Log:      log,
	})

	_, markerErr, err := att.SwitchOff("ann", "locked out")
	if err != nil {
		t.Fatalf("SwitchOff: %v", err)
	}
	if markerErr == nil {
		t.Fatal("SwitchOff wrote the marker below a regular file, want an error")
	}
	if m := att.readOffMarkerLocked(); m == nil || m.By != "ann" {
		t.Errorf("after SwitchOff, the marker is %+v, want one by ann", m)
	}

	att.opts.StateDir = t.TempDir() // the marker directory is writable again
	if _, err := att.ClearOffMarker(); err != nil {
		t.Fatal(err)
	}
	if m := att.readOffMarkerLocked(); m != nil {
		t.Errorf("after ClearOffMarker, the marker is %+v, want none", m)
	}
}
