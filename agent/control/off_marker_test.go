package control

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/testenv"
)

func TestOffMarkerWriteReadAndRemove(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "new")
	if marker, err := ReadMarker(dir); marker != nil || err != nil {
		t.Errorf("ReadMarker of a missing directory = %v, %v, want nil, nil", marker, err)
	}

	// The time is stored to the second.
	interfaces := []Interface{{"eth0", "native"}}
	written := &Marker{Off: Off{Since: time.Unix(1e9, 5), By: "root", Reason: "x"}, Interfaces: interfaces}
	if err := WriteMarker(dir, written); err != nil {
		t.Fatal(err)
	}
	got, err := ReadMarker(dir)
	if err != nil {
		t.Fatalf("ReadMarker: %v", err)
	}
	want := &Marker{Off: Off{Since: time.Unix(1e9, 0), By: "root", Reason: "x"}, Interfaces: interfaces}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("ReadMarker mismatch (-want +got):\n%s", diff)
	}

	// A damaged marker still means off.
	if err := os.WriteFile(filepath.Join(dir, MarkerName), []byte("\x00"), 0o644); err != nil {
		t.Fatal(err)
	}
	if marker, err := ReadMarker(dir); err != nil || marker == nil {
		t.Errorf("ReadMarker of a damaged file = %v, %v, want a marker", marker, err)
	}

	// Removing a marker that is already gone is no error.
	for range 2 {
		if err := RemoveMarker(dir); err != nil {
			t.Errorf("RemoveMarker: %v", err)
		}
	}
}

// TestOffMarkerCanBeWrittenOnFullDisk checks that an operator can disable the shield persistently even when the disk is
// full.
func TestOffMarkerCanBeWrittenOnFullDisk(t *testing.T) {
	testenv.Require(t, testenv.Kernel)

	dir := t.TempDir()
	if err := unix.Mount("small", dir, "tmpfs", 0, "size=8k"); err != nil {
		t.Fatal("cannot mount here:", err)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(dir, 0); err != nil {
			t.Error(err)
		}
	})

	filler := make([]byte, 1<<20) // larger than the file system
	err := os.WriteFile(filepath.Join(dir, "filler"), filler, 0o600)
	if !errors.Is(err, unix.ENOSPC) {
		t.Fatalf("filling the disk = %v, want ENOSPC", err)
	}

	if err := WriteMarker(dir, &Marker{Off: Off{By: "root"}}); err != nil {
		t.Fatalf("WriteMarker: %v", err)
	}

	marker, err := ReadMarker(dir)
	if err != nil {
		t.Fatalf("ReadMarker: %v", err)
	}
	if marker == nil || marker.Since.IsZero() {
		t.Errorf("ReadMarker = %+v, want a marker with a time", marker)
	}
}
