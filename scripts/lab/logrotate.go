//go:build linux

package lab

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// Logrotate forces one rotation of mail.log in dir, using the real logrotate from rootDir (KindLogrotate) with
// directives such as "create" or "copytruncate". The state and configuration files are stored next to the log. The
// caller must do the work of a postrotate script.
func Logrotate(ctx context.Context, rootDir, dir, directives string) error {
	conf := fmt.Sprintf("/var/log/mail.log {\n\trotate 9\n\tmissingok\n\t%s\n}\n", directives)
	if err := os.WriteFile(filepath.Join(dir, ".logrotate.conf"), []byte(conf), 0o644); err != nil {
		return err
	}

	// Use a private mount namespace, because the cached root file system must not be modified.
	const script = `mount --bind "$2" "$1/var/log" && ` +
		`exec chroot "$1" /usr/sbin/logrotate --force --state /var/log/.logrotate.state /var/log/.logrotate.conf`
	cmd := exec.CommandContext(ctx, "unshare", "-m", "sh", "-c", script, "logrotate", rootDir, dir)
	cmd.Env = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin"}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("logrotate: %w: %s", err, out)
	}
	return nil
}
