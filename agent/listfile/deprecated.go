package listfile

import "net/netip"

// Nowhere is the former name of [IsUnroutable].
//
// Deprecated: Use IsUnroutable.
func Nowhere(p netip.Prefix) bool { return IsUnroutable(p) }
