//go:build linux

package lab

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// StartJails starts a fail2ban-server with a custom configuration. jails is the content of jail.local, and lastJail
// names the jail that starts last, which shows that the server is ready. actionName and actionText are the name and
// definition of a ban action. The directory dir is mounted at target inside the server's private root file system.
func StartJails(ctx context.Context, host *Host, rootDir, workDir,
	jails, lastJail, actionName, actionText, dir, target string) (*Fail2ban, error) {
	info, err := readRootInfo(rootDir)
	if err != nil {
		return nil, err
	}

	f := &Fail2ban{
		version:         info.version("fail2ban"),
		banLog:          "log/fail2ban.log",
		banMarker:       "] Ban ",
		lastStartedJail: lastJail,
	}
	f.server = server{
		host:           host,
		workDir:        workDir,
		name:           "fail2ban",
		diagnosticLogs: []string{"console.log", "log/fail2ban.log"},
		bindMounts:     []string{"conf:etc/lab", "log:var/log", dir + ":" + target},
	}

	o := Options{}.withDefaults()
	files := map[string]string{
		"conf/jail.local":              jails,
		"conf/" + actionName + ".conf": actionText,
		"log/auth.log":                 "",
	}
	if err := f.writeWorkDir(files, o); err != nil {
		return nil, err
	}
	return f, f.startAndWait(ctx, rootDir, o)
}

// RunClient runs fail2ban-client with args and returns its output.
func (f *Fail2ban) RunClient(ctx context.Context, args ...string) (string, error) {
	cmd := f.command(ctx, append([]string{"fail2ban-client"}, args...)...)
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("fail2ban-client %s: %w: %s", strings.Join(args, " "), err, lastBytes(out, 300))
	}
	return string(out), err
}

// RunShell runs a shell script in the server's private root file system, and returns its output. The script stops at
// the first error.
func (f *Fail2ban) RunShell(ctx context.Context, script string) (string, error) {
	out, err := f.command(ctx, "/bin/sh", "-ec", script).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("run %q: %w: %s", script, err, lastBytes(out, 1000))
	}
	return string(out), err
}

// Restart stops the server as a service manager would, and makes it start again. It does not wait for the new server.
func (f *Fail2ban) Restart(ctx context.Context) error {
	// This file makes fail2banScript start a new server when the current one exits.
	if err := os.WriteFile(f.path("conf/again"), nil, 0o644); err != nil {
		return err
	}
	_, err := f.RunClient(ctx, "stop")
	return err
}

// LogPath returns the path of fail2ban's own log.
func (f *Fail2ban) LogPath() string { return filepath.Join(f.LogDir(), "fail2ban.log") }
