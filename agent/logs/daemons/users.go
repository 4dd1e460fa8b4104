package daemons

import (
	"os"
	"slices"
	"strconv"
	"strings"
)

// Users returns the non-root users under which mail servers and scanners log.
func Users() []string {
	users := slices.Clone(scanners.users)
	for _, d := range All {
		users = append(users, d.users...)
	}
	return users
}

// TrustedUIDs returns the configured UIDs or, if there are none, those of the named users and of root.
func TrustedUIDs(configured []uint32, users []string) []uint32 {
	if configured != nil {
		return configured
	}
	return append(lookupUsers("/etc/passwd", users), 0)
}

// lookupUsers returns the UIDs of the named users that exist in the given passwd file.
func lookupUsers(passwd string, names []string) []uint32 {
	text, err := os.ReadFile(passwd)
	if err != nil {
		return nil
	}

	var uids []uint32
	for line := range strings.Lines(string(text)) {
		fields := strings.Split(line, ":") // name, password, UID, ...
		if len(fields) < 3 || !slices.Contains(names, fields[0]) {
			continue
		}
		if uid, err := strconv.ParseUint(fields[2], 10, 32); err == nil {
			uids = append(uids, uint32(uid))
		}
	}
	return uids
}
