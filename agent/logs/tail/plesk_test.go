package tail

import (
	"bytes"
	"compress/gzip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/logs/logtest"
)

// While the agent is stopped, the log's lines are added to maillog.processed, which is then rotated and compressed.
func TestFileDoesNotRereadPleskLogs(t *testing.T) {
	log := filepath.Join(t.TempDir(), "maillog")
	logtest.AppendTo(t, log, "one\n")
	r := logtest.Start(t, NewFile(log, FileOptions{}), nil)
	r.WantLines("one")
	r.Stop()

	var archive bytes.Buffer
	w := gzip.NewWriter(&archive)
	_, _ = w.Write([]byte("old\none\n"))
	must(t, w.Close())
	const inFuture = -time.Second // as an age, so that both files are newer than the checkpoint
	logtest.WriteAgedFile(t, log+".processed.1.gz", archive.Bytes(), inFuture)
	logtest.WriteAgedFile(t, log+".processed", []byte("older\none\n"), inFuture)
	must(t, os.WriteFile(log, []byte("two\n"), 0o600))

	r = logtest.Start(t, NewFile(log, FileOptions{}), r.Checkpoint)
	r.WantLines("two")
}

func TestGlobTakesPleskLogsAsRotated(t *testing.T) {
	log := filepath.Join(t.TempDir(), "maillog")
	logtest.AppendTo(t, log, "one\n")
	runner := globRunner{Glob: NewGlob(log+"*", GlobOptions{})}
	for _, path := range []string{log + ".processed", log + ".processed.1"} {
		if !runner.isRotated(path) {
			t.Errorf("isRotated(%q) = false, want true", path)
		}
	}
}
