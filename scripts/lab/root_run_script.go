//go:build linux

package lab

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// RunInRoot runs a shell script in a temporary copy of the root file system rootDir, to which it adds the given files,
// and returns the output. It is meant for programs that validate a configuration. The script runs in a network
// namespace without interfaces, so it cannot contact other hosts.
func RunInRoot(ctx context.Context, rootDir string, files map[string]string, script string) (string, error) {
	dir, err := os.MkdirTemp("", "check")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(dir)

	for name, text := range files {
		path := filepath.Join(dir, "files", name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return "", err
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			return "", err
		}
	}

	// The arguments of this script are rootDir, the temporary directory and the caller's script.
	// The overlay's upper layer is on tmpfs, because a container's own file system cannot serve as an upper layer.
	const setupScript = `set -e
		mount -t tmpfs tmpfs "$2/over"
		mkdir "$2/over/upper" "$2/over/work" "$2/over/root"
		mount -t overlay overlay -o "lowerdir=$1,upperdir=$2/over/upper,workdir=$2/over/work" "$2/over/root"
		cp -r "$2/files/." "$2/over/root/"
		mkdir -p "$2/over/root/proc" "$2/over/root/dev" "$2/over/root/tmp" "$2/over/root/run"
		mount -t proc proc "$2/over/root/proc"
		mount --bind /dev "$2/over/root/dev"
		exec chroot "$2/over/root" /bin/sh -c "$3"`
	for _, sub := range []string{"files", "over"} {
		if err := os.MkdirAll(filepath.Join(dir, sub), 0o755); err != nil {
			return "", err
		}
	}

	cmd := exec.CommandContext(ctx, "unshare", "--mount", "--net", "--pid", "--fork", "--kill-child",
		"sh", "-c", setupScript, "check", rootDir, dir, script)
	cmd.Env = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL=C.UTF-8"}
	out, err := cmd.CombinedOutput()
	text := strings.TrimSpace(string(out))
	if err != nil {
		return text, fmt.Errorf("%w: %s", err, text)
	}
	return text, nil
}
