// Package dovecot checks the permissions of the files that the manual's recipes add to Dovecot.
//
// The agent does not repair them. Only the operator knows whether Dovecot authenticates as another user than usual, and
// all logins fail while that user cannot read a list of accounts.
package dovecot

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
)

// These are the permissions of users who are neither a file's owner nor in its group.
const (
	othersRead  fs.FileMode = 0o004
	othersWrite fs.FileMode = 0o002 // for a socket, the permission to connect
)

const checkInterval = 10 * time.Second

// Dirs holds the directories of a Dovecot installation.
type Dirs struct {
	Config  string // has the lists of accounts
	Sockets string // Dovecot's base_dir
}

// FindDirs returns the directories on this host. If they are unknown, as without Dovecot, it returns the usual ones.
func FindDirs(ctx context.Context) Dirs {
	dirs := Dirs{Config: "/etc/dovecot", Sockets: "/run/dovecot"}
	if baseDir := mtaconf.DovecotBaseDir(ctx); filepath.IsAbs(baseDir) {
		dirs.Sockets = baseDir
	}
	return dirs
}

// Problems returns a warning with a remedy for each file that all local users can access, by the name of the file.
func (d Dirs) Problems() map[string]string {
	problems := map[string]string{}

	for _, name := range []string{"locked", "webmail-only"} {
		if list := filepath.Join(d.Config, name); hasMode(list, othersRead) {
			problems[name] = fmt.Sprintf("any local user can read the list of accounts in %[1]s; "+
				"run `chgrp dovecot %[1]s && chmod 640 %[1]s` "+
				"(if Dovecot's auth service runs as another user than dovecot, give that user's group)", list)
		}
	}

	if socket := filepath.Join(d.Sockets, "complain"); hasMode(socket, fs.ModeSocket|othersWrite) {
		problems["complain"] = fmt.Sprintf("any local user can complain in any name through %s; "+
			"set `group = dovecot` and `mode = 0660` in Dovecot's `unix_listener complain`, and run `doveadm reload`",
			socket)
	}
	return problems
}

// Watch keeps the status warnings about the files current until ctx is done.
func (d Dirs) Watch(ctx context.Context, warnings *health.Warnings) {
	update := func(time.Time) { warnings.WarnAll("dovecot ", d.Problems()) }
	update(time.Now())
	task.Every(ctx, checkInterval, update)
}

// hasMode reports whether a file exists and has all of the mode bits.
func hasMode(path string, bits fs.FileMode) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode()&bits == bits
}
