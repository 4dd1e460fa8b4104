package datapath

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/health"
)

// TestOffWithoutDisk: the shield stays off although the disk does not take the marker, and `on` ends it.
func TestOffWithoutDisk(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	log := slog.New(slog.DiscardHandler)
	p := newPower(&Options{Config: &config.Config{State: filepath.Join(file, "state.db")}, Table: block.New(block.Options{Origin: "mx1"}), Warnings: health.NewWarnings(log), Log: log}, nil) // below a file there can be no folder
	_, unwritten, err := p.SwitchOff("ann", "locked out")
	if unwritten == nil || err != nil {
		t.Fatalf("unwritten: %v, error: %v", unwritten, err)
	}
	if m := p.markerLocked(); m == nil || m.By != "ann" {
		t.Errorf("it switches itself on again: %+v", m)
	}
	p.dir = t.TempDir() // the disk is well again
	if _, err := p.AllowOn(); err != nil {
		t.Fatal(err)
	}
	if m := p.markerLocked(); m != nil {
		t.Errorf("it stays off: %+v", m)
	}
}
