package store

import (
	"bytes"
	"errors"
	"log/slog"
	"os"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/health"
)

// makeCorruptFile returns a state file in which one page is destroyed, and its earlier contents.
func makeCorruptFile(t *testing.T) ([]byte, fileContents) {
	t.Helper()
	file, before := makePopulatedFile(t, 500)
	pageSize := os.Getpagesize()
	for offset := 2 * pageSize; ; offset += pageSize { // a free page does not matter
		corrupt := bytes.Clone(file)
		clear(corrupt[offset:][:pageSize])
		if _, _, quarantined := openAndExercise(t, corrupt); quarantined != "" {
			return corrupt, before
		}
	}
}

// An error of the host may be temporary, so the corrupt file must stay in place for the next attempt.
func TestHostErrorDuringSalvageDoesNotQuarantineFile(t *testing.T) {
	corrupt, before := makeCorruptFile(t)
	for _, errno := range []syscall.Errno{syscall.EIO, syscall.ENOSPC, syscall.EDQUOT, syscall.EMFILE} {
		t.Run(errno.Error(), func(t *testing.T) {
			path := writeStateFile(t, corrupt)
			failOpenAfter(t, 2, errno) // the corrupt file is opened twice, and then the new one fails
			if err := wantOpenFails(t, path); !errors.Is(err, errno) {
				t.Errorf("Open = %v, want %v", err, errno)
			}

			openFile = os.OpenFile // the host has recovered
			s, _, err := Open(path, t0)
			mustSucceed(t, err)
			defer s.Close()
			wantSmallLoss(t, s, loadAll(t, s), before)
		})
	}
}

// openFixedSizeFile returns a file in memory with the given contents. It can be written, but it cannot grow.
func openFixedSizeFile(t *testing.T, contents []byte) *os.File {
	t.Helper()
	fd, err := unix.MemfdCreate("state", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	mustSucceed(t, err)
	f := os.NewFile(uintptr(fd), "state")

	_, err = f.Write(contents)
	mustSucceed(t, err)
	_, err = unix.FcntlInt(f.Fd(), unix.F_ADD_SEALS, unix.F_SEAL_GROW)
	mustSucceed(t, err)
	return f
}

// A file system can report a lack of space when bbolt extends or syncs the new file, instead of when it writes a page.
func TestFailureToExtendNewFileDoesNotQuarantineFile(t *testing.T) {
	corrupt, _ := makeCorruptFile(t)
	path := writeStateFile(t, corrupt)
	small, _ := makePopulatedFile(t, 1)

	t.Cleanup(func() { openFile = os.OpenFile })
	openFile = func(name string, flag int, perm os.FileMode) (*os.File, error) {
		if strings.HasSuffix(name, ".new") {
			return openFixedSizeFile(t, small), nil
		}
		return os.OpenFile(name, flag, perm)
	}

	if err := wantOpenFails(t, path); !errors.Is(err, errRepairPostponed) {
		t.Errorf("Open = %v, want %v", err, errRepairPostponed)
	}
}

func TestWriterStartsOnCopyUntilCorruptFileCanBeRepaired(t *testing.T) {
	corrupt, before := makeCorruptFile(t)
	path := writeStateFile(t, corrupt)
	t.Cleanup(func() { openFile = os.OpenFile })
	openFile = func(name string, flag int, perm os.FileMode) (*os.File, error) {
		if strings.HasSuffix(name, ".new") {
			return nil, syscall.ENOSPC
		}
		return os.OpenFile(name, flag, perm)
	}

	log := slog.New(slog.DiscardHandler)
	w, _, err := OpenWriter(WriterOptions{
		Path:     path,
		Node:     "mx1",
		Log:      log,
		Warnings: health.NewWarnings(log),
		Table:    block.New(block.Options{Origin: "mx1"}),
	})
	mustSucceed(t, err)
	defer w.Close()
	wantSmallLoss(t, w.file, loadAll(t, w.file), before)

	batch := &Batch{Entries: []block.Entry{testEntry(60_000)}}
	if err := w.write(batch); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("write on the full disk = %v, want %v", err, syscall.ENOSPC)
	}

	openFile = os.OpenFile // the operator has freed some space
	mustSucceed(t, w.write(batch))
	mustSucceed(t, w.Close())
	repaired := mustOpen(t, path)
	wantSmallLoss(t, repaired, loadAll(t, repaired), before)
}
