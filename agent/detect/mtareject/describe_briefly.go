package mtareject

import "net/netip"

// DescribeRejectionBriefly is like DescribeRejection, but does not tell why the rejections have caused no block.
func (t *Tracker) DescribeRejectionBriefly(a netip.Addr) string {
	source, name, _ := t.lastRejection(a)
	return source.describe(name)
}
