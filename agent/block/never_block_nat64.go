package block

import (
	"slices"

	"github.com/mxshield/mxshield/agent/internal/lib/netkey"
)

// Behind NAT64, an IPv4 client is blocked under its translated address, because that is what the kernel sees. Only a
// block of exactly that address applies to it. Every exemption and allow of the IPv4 address applies to it too.

const ruleNAT64 = "NAT64"

// untranslate returns the IPv4 address that k is the NAT64 form of. It returns false if k is anything else.
func (k prefixKey) untranslate() (ipv4 prefixKey, ok bool) {
	const nat64Start = 0x0064ff9b // of both ranges; saves converting every other key
	if k.bits != 128 || k.hi>>32 != nat64Start || !netkey.IsTranslated(k.prefix().Addr()) {
		return prefixKey{}, false
	}
	return prefixKey{0, 0xffff<<32 | k.lo, 128}, true
}

// findInEitherForm returns the rule in lists that covers k or, if k is translated, its IPv4 address.
func (s *neverBlockRules) findInEitherForm(lists *[2][]prefixKey, k prefixKey) *Never {
	if n := s.find(lists[familyIndex(k)], k); n != nil {
		return n
	}
	if ipv4, ok := k.untranslate(); ok {
		return s.find(lists[familyIndex(ipv4)], ipv4)
	}
	return nil
}

// applicableRecords returns the records that decide on k, widest first. Like that of coveringRecords, the result is
// valid until the next lookup.
func (r *recordSet) applicableRecords(k prefixKey) []uint32 {
	ipv4, ok := k.untranslate()
	if !ok {
		return r.coveringRecords(k)
	}
	var list []uint32
	for _, i := range r.coveringRecords(ipv4) {
		if r.at(i).isAllowOrDisallow() {
			list = append(list, i)
		}
	}
	for _, i := range r.coveringRecords(k) {
		if n := r.at(i); n.kind != Block || n.bits == k.bits {
			list = append(list, i)
		}
	}
	slices.SortStableFunc(list, func(a, b uint32) int { return int(r.at(a).bits) - int(r.at(b).bits) })
	return list
}

func (n *record) isAllowOrDisallow() bool { return n.kind == Allow || n.kind == Disallow }

// appendTranslated appends to list the translated addresses that have records, and whose IPv4 address is in one of the
// given prefixes.
func (r *recordSet) appendTranslated(list, prefixes []prefixKey) []prefixKey {
	if len(r.translators) == 0 || len(prefixes) == 0 {
		return list
	}
	var set prefixSet
	for _, k := range prefixes {
		set.add(k)
	}
	for network := range r.translators {
		for _, k := range r.longPrefixes[network] {
			if ipv4, ok := k.untranslate(); ok && set.covers(ipv4) {
				list = append(list, k)
			}
		}
	}
	return list
}

// appendTranslatedAllows is like appendTranslated, but considers only the prefixes whose allows may have changed.
func (r *recordSet) appendTranslatedAllows(list, prefixes []prefixKey) []prefixKey {
	if len(r.translators) == 0 {
		return list
	}
	var allowed []prefixKey
	for _, k := range prefixes {
		for i := r.firstRecord(k); i != 0; i = r.at(i).next {
			if k.is4() && r.at(i).isAllowOrDisallow() {
				allowed = append(allowed, k)
			}
		}
	}
	return r.appendTranslated(list, allowed)
}
