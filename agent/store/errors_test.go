package store

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/mxshield/mxshield/agent/lib/hint"
)

// An error of the host, such as a full disk, must not cause an intact file to be quarantined.
func TestTransientErrorsDoNotQuarantineFile(t *testing.T) {
	for _, errno := range []syscall.Errno{
		syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.EIO,
		syscall.ENOSPC, syscall.EROFS, syscall.EACCES, syscall.ETXTBSY,
	} {
		t.Run(errno.Error(), func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "state.db")
			s := mustOpen(t, path)
			commitEntries(t, s, testEntry(1))
			s.Close()

			failOpenAfter(t, 0, errno) // every open fails
			err := wantOpenFails(t, path)
			if !errors.Is(err, errno) {
				t.Errorf("Open = %v, want %v", err, errno)
			}
			if hint.Of(err) == "" {
				t.Errorf("Open = %v without a hint, want a hint", err)
			}

			openFile = os.OpenFile // the host has recovered
			wantEntryCount(t, "after the error", mustOpen(t, path), 1)
		})
	}
}

// A file that looks corrupt is not quarantined while the disk returns I/O errors.
func TestIOErrorDuringRepairDoesNotQuarantineFile(t *testing.T) {
	path := writeStateFile(t, []byte("what a failing disk made of it"))
	failOpenAfter(t, 1, syscall.EIO) // the first open succeeds, but the one for the repair fails
	if err := wantOpenFails(t, path); !errors.Is(err, syscall.EIO) {
		t.Errorf("Open = %v, want %v", err, syscall.EIO)
	}
}

func TestOpenFailsIfPathIsDirectory(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	if err := os.Mkdir(path, 0o700); err != nil {
		t.Fatal(err)
	}
	wantOpenFails(t, path)
}

// Open must not write to the file, so that the agent can load its state when the disk is full.
func TestOpenDoesNotModifyIntactFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	s := mustOpen(t, path)
	commitEntries(t, s, testEntry(1))
	s.Close()
	before := mustReadFile(t, path)

	mustOpen(t, path).Close()

	if !bytes.Equal(mustReadFile(t, path), before) {
		t.Error("Open changed the file, want it unchanged")
	}
}
