package block

import (
	"cmp"
	"slices"
)

// neverSet finds the never-block rule around a prefix. It is replaced, never changed.
type neverSet struct {
	rules map[pkey]*Never
	keys  []pkey // the prefixes of rules, sorted by address
	// The prefixes by address family and address. A prefix inside another one of the same list is left out.
	wide    [2][]pkey // rules that no block overrides
	senders [2][]pkey // allows by name
	some    [2][]pkey // allows by name that are for some ports only
	own     []pkey
}

func newNeverSet(list []Never) *neverSet {
	s := &neverSet{rules: make(map[pkey]*Never, len(list))}
	for _, n := range list {
		if !n.Prefix.IsValid() {
			continue
		}
		n.Prefix = n.Prefix.Masked()
		k := keyOf(n.Prefix)
		if was, dup := s.rules[k]; !dup {
			s.keys = append(s.keys, k)
		} else if !was.Sender || n.Sender {
			continue
		}
		s.rules[k] = &n
	}
	slices.SortFunc(s.keys, comparePkey)
	for _, k := range s.keys {
		if s.rules[k].Own {
			s.own = append(s.own, k)
		}
	}
	for _, k := range s.keys { // of two keys with the same address, the wider one comes first
		w := &s.wide[family(k)]
		switch n := s.rules[k]; {
		case n.Sender && n.Ports != 0:
			w = &s.some[family(k)]
		case n.Sender:
			w = &s.senders[family(k)]
		}
		if n := len(*w); n == 0 || !(*w)[n-1].covers(k) {
			*w = append(*w, k)
		}
	}
	return s
}

// changed returns the prefixes whose rule differs from that in old, or that have no rule any more.
func (s *neverSet) changed(old *neverSet) (list []pkey) {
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

// home reports whether k is a network with one of our own addresses in it.
func (s *neverSet) home(k pkey) bool {
	return k.bits < 128 && slices.ContainsFunc(s.own, k.covers)
}

// eachInside calls visit for the rules inside k, and for that of k itself.
func (s *neverSet) eachInside(k pkey, visit func(pkey)) {
	i, _ := slices.BinarySearchFunc(s.keys, pkey{k.hi, k.lo, 0}, comparePkey)
	for _, o := range s.keys[i:] {
		if m := o.masked(k.bits); m.hi != k.hi || m.lo != k.lo {
			break
		}
		if k.covers(o) {
			visit(o)
		}
	}
}

// inside returns the rules inside k that still apply if k is blocked. A manual block overrides allows by name.
func (s *neverSet) inside(k pkey, manual bool) (list []Never) {
	s.eachInside(k, func(o pkey) {
		if n := s.rules[o]; n.Ports == 0 && (!manual || !n.Sender) {
			list = append(list, *n)
		}
	})
	return list
}

// around returns the widest rule that covers k and that no block overrides, or nil.
func (s *neverSet) around(k pkey) *Never { return s.find(s.wide[family(k)], k) }

// sender returns the widest allow by name that covers k, or nil.
func (s *neverSet) sender(k pkey) *Never { return s.find(s.senders[family(k)], k) }

// ports returns the allow by name that keeps only some ports of k open, or nil.
func (s *neverSet) ports(k pkey) *Never { return s.find(s.some[family(k)], k) }

// keeps returns the rule that prevents an automatic block of k, or nil.
func (s *neverSet) keeps(k pkey) *Never { return cmp.Or(s.around(k), s.sender(k)) }

func (s *neverSet) find(wide []pkey, k pkey) *Never {
	if len(wide) == 0 {
		return nil
	}
	i, exact := slices.BinarySearchFunc(wide, k, comparePkey)
	if !exact {
		i-- // the last key that does not begin after k
	}
	if i < 0 || !wide[i].covers(k) {
		return nil
	}
	return s.rules[wide[i]]
}
