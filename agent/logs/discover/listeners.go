package discover

import (
	"encoding/binary"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strconv"

	"github.com/mxshield/mxshield/agent/logs/daemons"
)

// smtpListener matches the line of /proc/net/tcp for a socket that listens on port 25. It captures the address and the
// owner's UID.
var smtpListener = regexp.MustCompile(`(?m)^ *\d+: (\w+):0019 \S+ 0A (?:\S+ ){3} *(\d+)`)

// mayHaveOtherServer reports whether the sockets on port 25 show that the host's own MTA does not receive the mail.
// Either one belongs to an ordinary user, as with a rootless container, or all are on the loopback interface.
func mayHaveOtherServer(opts *Options) bool {
	ipv4, _ := os.ReadFile(opts.underRoot("/proc/self/net/tcp"))
	ipv6, _ := os.ReadFile(opts.underRoot("/proc/self/net/tcp6"))
	listeners := smtpListener.FindAllStringSubmatch(string(ipv4)+string(ipv6), -1)
	trustedUIDs := daemons.TrustedUIDs(nil, daemons.Users())

	onlySends := len(listeners) > 0
	for _, listener := range listeners {
		if parseProcAddr(listener[1]).IsLoopback() {
			continue
		}
		onlySends = false

		uid, _ := strconv.ParseUint(listener[2], 10, 32)
		if !slices.Contains(trustedUIDs, uint32(uid)) {
			return true
		}
	}
	return onlySends
}

// parseProcAddr parses an address in /proc/net/tcp, which has hexadecimal 32-bit words in the host's byte order.
func parseProcAddr(text string) netip.Addr {
	var raw []byte
	for digits := range slices.Chunk([]byte(text), 8) {
		word, _ := strconv.ParseUint(string(digits), 16, 32)
		raw = binary.NativeEndian.AppendUint32(raw, uint32(word))
	}

	addr, _ := netip.AddrFromSlice(raw)
	return addr
}
