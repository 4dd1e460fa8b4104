package sessions

import (
	"errors"
	"os"
	"slices"
	"strconv"
	"strings"
)

// Opened returns how many connections clients have opened to this host since it started, to any port. It costs next to nothing.
func Opened() (uint64, error) {
	b, err := os.ReadFile("/proc/net/snmp")
	if err != nil {
		return 0, err
	}
	return parseOpened(string(b))
}

var errNotCounted = errors.New("the kernel does not count connections that clients open")

// parseOpened reads the counter PassiveOpens (RFC 4022). One line has the names of the counters, the next their values.
func parseOpened(text string) (uint64, error) {
	var names []string
	for line := range strings.Lines(text) {
		f := strings.Fields(line)
		if len(f) == 0 || f[0] != "Tcp:" {
			continue
		}
		if names == nil {
			names = f
			continue
		}
		if i := slices.Index(names, "PassiveOpens"); i >= 0 && i < len(f) {
			return strconv.ParseUint(f[i], 10, 64)
		}
	}
	return 0, errNotCounted
}
