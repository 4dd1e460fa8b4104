package sessions

import (
	"errors"
	"os"
	"slices"
	"strconv"
	"strings"
)

// PassiveOpens returns the number of incoming TCP connections to any port since the host booted. It is cheap to call.
func PassiveOpens() (uint64, error) {
	b, err := os.ReadFile("/proc/net/snmp")
	if err != nil {
		return 0, err
	}
	return parsePassiveOpens(string(b))
}

var errNoPassiveOpens = errors.New("no TCP PassiveOpens counter in /proc/net/snmp")

// parsePassiveOpens extracts the TCP counter PassiveOpens (RFC 4022) from /proc/net/snmp, where one line has the
// counter names and the next their values.
func parsePassiveOpens(text string) (uint64, error) {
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
	return 0, errNoPassiveOpens
}
