package config

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// A config or format file that is huge, endless or never written must cause an error, not a hang.
func TestReadRejectsUnboundedFiles(t *testing.T) {
	const terabyte = 1 << 40 // the file is sparse
	huge := func(path string) error {
		return errors.Join(os.WriteFile(path, nil, 0o600), os.Truncate(path, terabyte))
	}
	fifo := func(path string) error { return syscall.Mkfifo(path, 0o600) }
	device := func(path string) error { return os.Symlink("/dev/zero", path) }

	for _, tt := range []struct {
		file   string
		create func(string) error
		want   string
	}{
		{"conf.yaml", huge, "conf.yaml: the file is larger than"},
		{"conf.yaml", device, "conf.yaml: the file is larger than"},
		{"conf.yaml", fifo, "conf.yaml: no process has written to this FIFO"},
		{"formats/a", huge, "formats/a: the file is larger than 1 MB"},
		{"formats/a", device, "formats/a: not a regular file"},
		{"formats/a", fifo, "formats/a: not a regular file"},
	} {
		dir := t.TempDir()
		if err := os.Mkdir(filepath.Join(dir, "formats"), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := tt.create(filepath.Join(dir, tt.file)); err != nil {
			t.Fatal(err)
		}

		path := filepath.Join(dir, "conf.yaml")
		if _, err := Read(path, defaultPath); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("Read returned the error %v, want %q", err, tt.want)
		}

		// The agent tries these next.
		if _, ok := ReadStandalone(path); ok {
			t.Errorf("after %q, ReadStandalone returned a config, want none", tt.want)
		}
		if ReadFallback(path).DryRun {
			t.Errorf("after %q, ReadFallback returned a dry run, want no settings", tt.want)
		}
	}
}

func TestReadAcceptsPipe(t *testing.T) {
	for text, wantDryRun := range map[string]bool{"dry_run: true\n": true, "": false} {
		r, w, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		go func() {
			fmt.Fprint(w, text)
			w.Close()
		}()

		cfg, err := Read(fmt.Sprint("/proc/self/fd/", r.Fd()), explicitPath)
		if err != nil {
			t.Fatalf("reading %q from a pipe: %v", text, err)
		}
		if cfg.DryRun != wantDryRun {
			t.Errorf("reading %q from a pipe gives DryRun = %t, want %t", text, cfg.DryRun, wantDryRun)
		}
	}
}
