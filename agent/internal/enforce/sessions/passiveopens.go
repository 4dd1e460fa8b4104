package sessions

import (
	"errors"
	"slices"
	"strconv"
	"strings"
)

const snmpPath = "/proc/thread-self/net/snmp"

// PassiveOpens returns the total number of incoming TCP connections to any port. It is cheap to call. The total jumps
// when a container starts or stops.
func (set *Set) PassiveOpens() (total uint64, err error) {
	for _, m := range set.members(servingMembers) {
		b, err := m.readSNMP()
		if err != nil {
			return 0, err
		}
		n, err := parsePassiveOpens(string(b))
		if err != nil {
			return 0, err
		}
		total += n
	}
	return total, nil
}

var errNoPassiveOpens = errors.New("no TCP PassiveOpens counter in /proc/net/snmp")

// parsePassiveOpens extracts the TCP counter PassiveOpens (RFC 4022) from /proc/net/snmp, where one line has the
// counter names and the next their values:
//
//	Tcp: RtoAlgorithm RtoMin RtoMax MaxConn ActiveOpens PassiveOpens ...
//	Tcp: 1 200 120000 -1 5210 88412 ...
func parsePassiveOpens(text string) (uint64, error) {
	var names []string
	for line := range strings.Lines(text) {
		fields := strings.Fields(line)
		if len(fields) == 0 || fields[0] != "Tcp:" {
			continue
		}
		if names == nil {
			names = fields
			continue
		}
		if i := slices.Index(names, "PassiveOpens"); i >= 0 && i < len(fields) {
			return strconv.ParseUint(fields[i], 10, 64)
		}
	}
	return 0, errNoPassiveOpens
}
