package releases

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/download"
)

var buildMu sync.Mutex

// Build returns the directory with the programs of a release. It builds them on first use and keeps them in cacheDir.
func Build(commit, cacheDir string) (string, error) {
	buildMu.Lock()
	defer buildMu.Unlock()

	id, err := exec.Command("git", "rev-parse", "--short=12", "--verify", commit+"^{commit}").CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("git rev-parse: %w: %s", err, bytes.TrimSpace(id))
	}
	dir := filepath.Join(cacheDir, "mxshield-"+strings.TrimSpace(string(id)))
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}

	if err := os.MkdirAll(cacheDir, 0o755); err != nil {
		return "", err
	}
	// Build in a temporary directory and rename it, so that the cache never holds an incomplete build.
	unfinished, err := os.MkdirTemp(cacheDir, ".mxshield-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(unfinished)
	if err := buildPrograms(commit, unfinished); err != nil {
		return "", err
	}

	// The directory exists if another test process was faster.
	if err := os.Rename(unfinished, dir); err != nil && !errors.Is(err, os.ErrExist) {
		return "", err
	}
	return dir, nil
}

// buildPrograms builds the programs of a commit into dir.
func buildPrograms(commit, dir string) error {
	const timeout = 15 * time.Minute // the compiler shares the processors with all parallel tests
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()

	src := filepath.Join(dir, "src")
	if err := os.Mkdir(src, 0o755); err != nil {
		return err
	}
	top, err := exec.Command("git", "rev-parse", "--show-toplevel").Output()
	if err != nil {
		return err
	}

	for _, command := range [][]string{
		{"git", "-C", strings.TrimSpace(string(top)), "archive", "--output", dir + "/src.tar", commit},
		{"tar", "-C", src, "-xf", dir + "/src.tar"},
		{"go", "-C", src, "build", "-buildvcs=false", "-o", dir + "/mxshield-agent", "./agent/mxshield-agent"},
		{"go", "-C", src, "build", "-buildvcs=false", "-o", dir + "/mxshieldctl", "./ctl/mxshieldctl"},
		{"rm", "-r", src, dir + "/src.tar"},
	} {
		cmd := exec.CommandContext(ctx, command[0], command[1:]...)
		cmd.Env = download.Environ()
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("build release %s: %s: %w\n%s", commit, strings.Join(command, " "), err, out)
		}
	}
	return nil
}
