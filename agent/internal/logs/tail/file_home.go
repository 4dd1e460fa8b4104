package tail

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// homes are the folders that are empty for a unit with ProtectHome=yes, such as the agent's (systemd.exec(5)).
var homes = []string{"/home", "/root", "/run/user"}

// HomeOf returns the one of /home, /root and /run/user in which a path or pattern is, also by a symbolic link. It is empty if
// there is none.
func HomeOf(path string) string {
	for dir := path; ; dir = filepath.Dir(dir) {
		real, err := filepath.EvalSymlinks(dir)
		if err != nil && dir != "/" {
			continue // there is no such file yet: its folder tells
		}
		for _, p := range []string{path, real} {
			for _, h := range homes {
				if p == h || strings.HasPrefix(p, h+"/") {
					return h
				}
			}
		}
		return ""
	}
}

// HomeHint says how to let the service see such a folder.
func HomeHint(home string) string {
	return fmt.Sprintf("the service finds %s empty (ProtectHome=yes in its unit): let the log be written elsewhere, or say `systemctl edit mxshield-agent` and write [Service] and ProtectHome=read-only",
		home)
}

// hiddenHome returns HomeOf(path) if that folder is empty for this process.
func hiddenHome(path string) string {
	home := HomeOf(path)
	if home == "" {
		return ""
	}
	if list, err := os.ReadDir(home); err == nil && len(list) > 0 {
		return ""
	}
	return home
}
