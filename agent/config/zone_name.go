package config

import (
	"fmt"

	"github.com/miekg/dns"
)

// maxZoneNameLen is the longest zone name that leaves space for the 32 nibbles of an IPv6 address and their dots. RFC
// 1035 limits a name to 255 bytes on the wire.
const maxZoneNameLen = 253 - 64

// CheckZoneName returns an error if name is not usable as a zone name.
func CheckZoneName(name string) error {
	labelCount, isName := dns.IsDomainName(name)

	switch {
	case !isName || name == "" || hasUnsafeChar(name, `\`):
		return fmt.Errorf("invalid DNS name %.80q", name)
	case labelCount < 2:
		return fmt.Errorf("%.80q is a top-level domain", name)
	case len(name) > maxZoneNameLen:
		return fmt.Errorf("zone name %.80q... is too long (%d bytes) to leave room for a reversed IPv6 address",
			name, len(name))
	}
	return nil
}
