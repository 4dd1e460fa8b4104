package sessions

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

const snmpPath = "/proc/thread-self/net/snmp"

// PassiveOpens returns the total number of incoming TCP connections to any port. It is cheap to call. The total jumps
// when a container starts or stops.
func (set *Set) PassiveOpens() (uint64, error) { return set.sumTCPCounter("PassiveOpens") }

// ChecksumErrors returns the total number of TCP segments that were received with a wrong checksum.
func (set *Set) ChecksumErrors() (uint64, error) { return set.sumTCPCounter("InCsumErrors") }

func (set *Set) sumTCPCounter(name string) (total uint64, err error) {
	for _, m := range set.members(servingMembers) {
		b, err := m.readSNMP()
		if err != nil {
			return 0, err
		}
		n, err := parseTCPCounter(string(b), name)
		if err != nil {
			return 0, err
		}
		total += n
	}
	return total, nil
}

// parseTCPCounter extracts the named TCP counter (RFC 4022) from /proc/net/snmp, where one line has the
// counter names and the next their values:
//
//	Tcp: RtoAlgorithm RtoMin RtoMax MaxConn ActiveOpens PassiveOpens ...
//	Tcp: 1 200 120000 -1 5210 88412 ...
func parseTCPCounter(text, name string) (uint64, error) {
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
		if i := slices.Index(names, name); i >= 0 && i < len(fields) {
			return strconv.ParseUint(fields[i], 10, 64)
		}
	}
	return 0, fmt.Errorf("no TCP %s counter in /proc/net/snmp", name)
}
