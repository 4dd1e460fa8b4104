package tail

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// protectedHomeDirs lists the directories that appear empty to a unit with ProtectHome=yes, such as the agent's (see
// systemd.exec(5)).
var protectedHomeDirs = []string{"/home", "/root", "/run/user"}

// ProtectedHomeDir returns /home, /root or /run/user if a path or pattern lies in that directory, directly or through a
// symbolic link. Otherwise it returns "".
func ProtectedHomeDir(path string) string {
	// Resolve the symbolic links in the longest part of the path that exists.
	existing := path
	resolved, err := filepath.EvalSymlinks(existing)
	for err != nil && existing != "/" {
		existing = filepath.Dir(existing)
		resolved, err = filepath.EvalSymlinks(existing)
	}

	for _, p := range []string{path, resolved} {
		for _, home := range protectedHomeDirs {
			if p == home || strings.HasPrefix(p, home+"/") {
				return home
			}
		}
	}
	return ""
}

// ProtectHomeHint explains how to give the service access to a directory that ProtectHome hides.
func ProtectHomeHint(home string) string {
	return fmt.Sprintf("ProtectHome=yes in the systemd unit hides %s from the agent; move the log elsewhere, "+
		"or run `systemctl edit mxshield-agent` and add ProtectHome=read-only under [Service]", home)
}

// hiddenHome returns /home, /root or /run/user if path lies in that directory and the directory appears empty to this
// process, as it does under systemd's ProtectHome. Otherwise it returns "".
func hiddenHome(path string) string {
	home := ProtectedHomeDir(path)
	if home == "" {
		return ""
	}
	if list, err := os.ReadDir(home); err == nil && len(list) > 0 {
		return ""
	}
	return home
}
