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
	p := newAttachment(&Options{
		StateDir: file,
		Table:    block.New(block.Options{Origin: "mx1"}),
		Warnings: health.NewWarnings(log),
		Log:      log,
	}, nil)
	_, markerErr, err := p.SwitchOff("ann", "locked out")
	if markerErr == nil || err != nil {
		t.Fatalf("marker error: %v, error: %v", markerErr, err)
	}
	if m := p.readOffMarkerLocked(); m == nil || m.By != "ann" {
		t.Errorf("filtering switched itself on again: %+v", m)
	}
	p.markerDir = t.TempDir() // the marker directory is writable again
	if _, err := p.ClearOffMarker(); err != nil {
		t.Fatal(err)
	}
	if m := p.readOffMarkerLocked(); m != nil {
		t.Errorf("filtering is still off: %+v", m)
	}
}
