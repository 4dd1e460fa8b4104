package store

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/hint"
)

// An error of the host, such as a full disk, must not cause an intact file to be quarantined.
func TestTransientErrorsDoNotQuarantineFile(t *testing.T) {
	for _, errno := range []syscall.Errno{syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.EIO, syscall.ENOSPC, syscall.EROFS, syscall.EACCES, syscall.ETXTBSY} {
		t.Run(errno.Error(), func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "state.db")
			s := mustOpen(t, path)
			if err := s.Commit(&Batch{Entries: []block.Entry{testEntry(1)}}); err != nil {
				t.Fatal(err)
			}
			s.Close()
			failOpen(t, 0, errno)
			s, quarantined, err := Open(path, t0)
			if s != nil || quarantined != "" || !errors.Is(err, errno) {
				t.Errorf("store %v, quarantined %q, error %v; want the file unchanged and %v", s != nil, quarantined, err, errno)
			}
			if hint.Of(err) == "" {
				t.Errorf("%v has no hint", err)
			}
			openFile = os.OpenFile
			if c := loadAll(t, mustOpen(t, path)); len(c.entries) != 1 {
				t.Errorf("%d entries are left", len(c.entries))
			}
		})
	}
}

// A file that looks corrupt is not quarantined while the disk returns I/O errors.
func TestIOErrorDuringRepairDoesNotQuarantineFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	if err := os.WriteFile(path, []byte("what a failing disk made of it"), 0o600); err != nil {
		t.Fatal(err)
	}
	failOpen(t, 1, syscall.EIO) // the first open succeeds, but the one for the repair fails
	if s, quarantined, err := Open(path, t0); s != nil || quarantined != "" || !errors.Is(err, syscall.EIO) {
		t.Errorf("store %v, quarantined %q, error %v", s != nil, quarantined, err)
	}
}

func TestOpenFailsIfPathIsDirectory(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	if err := os.Mkdir(path, 0o700); err != nil {
		t.Fatal(err)
	}
	if s, quarantined, err := Open(path, t0); s != nil || quarantined != "" || err == nil {
		t.Errorf("store %v, quarantined %q, error %v", s != nil, quarantined, err)
	}
}

// Open must not write to the file, so that the agent can load its state when the disk is full.
func TestOpenDoesNotModifyIntactFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	s := mustOpen(t, path)
	if err := s.Commit(&Batch{Entries: []block.Entry{testEntry(1)}}); err != nil {
		t.Fatal(err)
	}
	s.Close()
	before, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	mustOpen(t, path).Close()
	if after, err := os.ReadFile(path); err != nil || string(after) != string(before) {
		t.Errorf("opening changed the file: %v", err)
	}
}
