package block

import (
	"cmp"
	"slices"
)

// neverBlockRules is an immutable index of the never-block rules, for finding the rule that covers a prefix. A change
// replaces the whole index.
type neverBlockRules struct {
	rules map[prefixKey]*Never
	keys  []prefixKey // keys of the rules map, sorted by address
	// The next three fields each hold an IPv4 and an IPv6 list of prefixes, sorted by address. Each list omits prefixes
	// that lie inside another prefix of the same list.
	absolutePrefixes    [2][]prefixKey // rules that no block overrides
	senderPrefixes      [2][]prefixKey // DNS-based allowlist entries for all ports
	portLimitedPrefixes [2][]prefixKey // DNS-based allowlist entries for some ports only
	ownAddrs            []prefixKey
	nat64Prefixes       []prefixKey // the built-in NAT64 ranges, which are in none of the lists above
}

func newNeverBlockRules(list []Never) *neverBlockRules {
	s := &neverBlockRules{rules: make(map[prefixKey]*Never, len(list))}
	for _, n := range list {
		if !n.Prefix.IsValid() {
			continue
		}
		n.Prefix = n.Prefix.Masked()
		k := newPrefixKey(n.Prefix)
		if was, dup := s.rules[k]; !dup {
			s.keys = append(s.keys, k)
		} else if !was.Sender && was.Rule != ruleNAT64 || n.Sender {
			continue
		}
		s.rules[k] = &n
	}
	slices.SortFunc(s.keys, comparePrefixKeys)
	for _, k := range s.keys {
		if s.rules[k].Own {
			s.ownAddrs = append(s.ownAddrs, k)
		}
	}
	for _, k := range s.keys { // of two keys with the same address, the wider one comes first
		w := &s.absolutePrefixes[familyIndex(k)]
		switch n := s.rules[k]; {
		case n.Rule == ruleNAT64:
			w = &s.nat64Prefixes
		case n.Sender && n.Ports != 0:
			w = &s.portLimitedPrefixes[familyIndex(k)]
		case n.Sender:
			w = &s.senderPrefixes[familyIndex(k)]
		}
		if n := len(*w); n == 0 || !(*w)[n-1].covers(k) {
			*w = append(*w, k)
		}
	}
	return s
}

// diff returns the prefixes whose rule was added, changed or removed since old.
func (s *neverBlockRules) diff(old *neverBlockRules) (list []prefixKey) {
	for k, was := range old.rules {
		if now := s.rules[k]; now == nil || *now != *was {
			list = append(list, k)
		}
	}
	for k := range s.rules {
		if _, was := old.rules[k]; !was {
			list = append(list, k)
		}
	}
	return list
}

// containsOwnAddr reports whether k is a network that contains one of this host's addresses or gateways.
func (s *neverBlockRules) containsOwnAddr(k prefixKey) bool {
	return k.bits < 128 && slices.ContainsFunc(s.ownAddrs, k.covers)
}

// eachInside calls visit for each rule whose prefix is inside or equal to k.
func (s *neverBlockRules) eachInside(k prefixKey, visit func(prefixKey)) {
	i, _ := slices.BinarySearchFunc(s.keys, prefixKey{k.hi, k.lo, 0}, comparePrefixKeys)
	for _, o := range s.keys[i:] {
		if m := o.masked(k.bits); m.hi != k.hi || m.lo != k.lo {
			break
		}
		if k.covers(o) {
			visit(o)
		}
	}
}

// rulesInside returns the never-block rules inside k that still apply if k is blocked. If the block is manual,
// DNS-based allowlist entries are omitted, because it overrides them.
func (s *neverBlockRules) rulesInside(k prefixKey, manual bool) (list []Never) {
	s.eachInside(k, func(o prefixKey) {
		if n := s.rules[o]; n.Ports == 0 && (!manual || !n.Sender) {
			list = append(list, *n)
		}
	})
	return list
}

// absoluteRule returns the widest rule that covers k and that no block can override, or nil.
func (s *neverBlockRules) absoluteRule(k prefixKey) *Never {
	if n := s.findInEitherForm(&s.absolutePrefixes, k); n != nil || k.is4() {
		return n
	}
	if _, translated := k.untranslate(); translated {
		return nil
	}
	return s.find(s.nat64Prefixes, k)
}

// dnsAllowRule returns the widest DNS-based allowlist entry that covers k, or nil.
func (s *neverBlockRules) dnsAllowRule(k prefixKey) *Never {
	return s.findInEitherForm(&s.senderPrefixes, k)
}

// portLimitedRule returns the DNS-based allowlist entry that keeps only some ports open for k, or nil.
func (s *neverBlockRules) portLimitedRule(k prefixKey) *Never {
	return s.findInEitherForm(&s.portLimitedPrefixes, k)
}

// exemptingRule returns the rule that prevents an automatic block of k, or nil.
func (s *neverBlockRules) exemptingRule(k prefixKey) *Never {
	return cmp.Or(s.absoluteRule(k), s.dnsAllowRule(k))
}

func (s *neverBlockRules) find(wide []prefixKey, k prefixKey) *Never {
	if len(wide) == 0 {
		return nil
	}
	i, exact := slices.BinarySearchFunc(wide, k, comparePrefixKeys)
	if !exact {
		i-- // step back to the last key that sorts before k
	}
	if i < 0 || !wide[i].covers(k) {
		return nil
	}
	return s.rules[wide[i]]
}
