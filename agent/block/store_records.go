package block

// records stores the entries as nodes, and finds them by prefix. The nodes of one prefix are a linked list that begins at its
// head.
type records struct {
	nodes
	origins *origins
	heads   index
	have    [2]lengths        // number of prefixes by family and length
	long    map[uint64][]pkey // the prefixes longer than /64, by their /64
	reasons map[uint32]string // by node; only manual entries have one
	accounts
	found []uint32 // memory that covering uses again
}

func newRecords(o *origins) records {
	return records{origins: o, heads: newIndex(), long: map[uint64][]pkey{}, reasons: map[uint32]string{}}
}

// role distinguishes the entries of one prefix.
type role struct {
	origin    uint16
	kind      Kind
	automatic bool // manual blocks have another role
	local     bool
	list      uint16
	early     bool // an entry that must wait is stored beside the one in force
}

func roleOf(e *Entry, origin uint16) role {
	return role{origin: origin, kind: e.Kind, automatic: e.Automatic(), local: e.Local, list: e.List}
}

// head returns the first node of exactly k, or 0.
func (r *records) head(k pkey) uint32 { return r.heads.get(&r.nodes, k) }

// find returns the node of exactly k with that role.
func (r *records) find(k pkey, want role) (uint32, bool) {
	for i := r.head(k); i != 0; {
		n := r.at(i)
		if n.kind == want.kind && n.automatic() == want.automatic && (n.marks&early != 0) == want.early &&
			(n.marks&local != 0) == want.local && n.list() == want.list && r.origins.idOf(n) == want.origin {
			return i, true
		}
		i = n.next
	}
	return 0, false
}

// add creates a node for k.
func (r *records) add(k pkey, kind Kind) uint32 {
	head, i := r.head(k), r.nodes.take()
	*r.at(i) = node{hi: k.hi, lo: k.lo, bits: k.bits, kind: kind, next: head}
	if r.heads.set(&r.nodes, k, i) {
		r.have[family(k)].add(k.bits, 1)
		if !k.is4() && k.bits > 64 {
			r.long[k.hi] = append(r.long[k.hi], k)
		}
	}
	return i
}

// remove removes node i.
func (r *records) remove(i uint32) {
	k, next := r.at(i).key(), r.at(i).next
	switch head := r.head(k); {
	case head != i:
		before := r.at(head)
		for before.next != i {
			before = r.at(before.next)
		}
		before.next = next
	case next != 0:
		r.heads.set(&r.nodes, k, next)
	default:
		r.heads.remove(&r.nodes, k)
		r.have[family(k)].add(k.bits, -1)
		if !k.is4() && k.bits > 64 {
			r.removeLong(k)
		}
	}
	delete(r.reasons, i)
	r.forgetAccount(r.at(i))
	r.nodes.give(i)
}

// forgetAccount must be called before n is replaced or removed.
func (r *records) forgetAccount(n *node) {
	if n.marks&grounded != 0 {
		r.accounts.give(n.hits)
	}
}

func (r *records) removeLong(k pkey) {
	list := r.long[k.hi]
	for j := range list {
		if list[j] == k {
			list[j] = list[len(list)-1]
			list = list[:len(list)-1]
			break
		}
	}
	if r.long[k.hi] = list; len(list) == 0 {
		delete(r.long, k.hi)
	}
}

func (r *records) entry(i uint32) (e Entry) {
	n := r.at(i)
	n.tell(&e, r.origins.of(n).name, r.origins.logs[n.log].epoch, &r.accounts)
	e.Reason = r.reasons[i]
	return e
}

// covering returns the nodes that count here and whose prefix covers k, the widest first. The slice is valid until the next
// call.
func (r *records) covering(k pkey) []uint32 { return r.cover(k, false) }

// allCovering also returns the nodes that do not count here.
func (r *records) allCovering(k pkey) []uint32 { return r.cover(k, true) }

func (r *records) cover(k pkey, hidden bool) []uint32 {
	r.found = r.found[:0]
	r.have[family(k)].around(k, func(w pkey) {
		for i := r.head(w); i != 0; {
			n := r.at(i)
			if hidden || !r.origins.hides(n) {
				r.found = append(r.found, i)
			}
			i = n.next
		}
	})
	return r.found
}

// eachAround calls visit for the prefixes that cover k and have entries, the widest first.
func (r *records) eachAround(k pkey, visit func(pkey)) {
	r.have[family(k)].around(k, func(w pkey) {
		if r.head(w) != 0 {
			visit(w)
		}
	})
}

// insideCost returns how many look-ups inside makes for k. It tries every prefix that could exist, in the lengths in use, or it
// walks over the table if that takes less. A /24 takes some hundred look-ups, a /16 up to 131,071, and an IPv6 /56 the 511
// between it and its /64s. There are few prefixes longer than /64, so they are in lists by their /64.
func (r *records) insideCost(k pkey) int {
	have, cost := &r.have[family(k)].count, 1
	for l := k.bits + 1; l <= probed(k) && cost <= r.live; l++ {
		if have[l] > 0 {
			cost += 1 << min(l-k.bits, 32)
		}
	}
	if !k.is4() && k.bits < 64 {
		cost += min(len(r.long), 1<<min(64-k.bits, 32))
	}
	return min(cost, r.live)
}

// probed returns the length up to which inside looks up prefixes one by one.
func probed(k pkey) uint8 {
	if k.is4() {
		return 128
	}
	return 64
}

// inside calls visit for every prefix strictly inside k that has entries, until visit returns false. visit must not change the
// table.
func (r *records) inside(k pkey, visit func(pkey) bool) {
	if r.insideCost(k) >= r.live {
		r.scan(k, visit)
	} else {
		r.probe(k, visit)
	}
}

// scan does what inside does, by a walk over the table.
func (r *records) scan(k pkey, visit func(pkey) bool) {
	for i := uint32(1); i <= r.used; i++ {
		n := r.at(i)
		if n.kind == 0 || n.bits <= k.bits {
			continue
		}
		if o := n.key(); k.covers(o) && r.head(o) == i && !visit(o) {
			return
		}
	}
}

// probe does what inside does, by look-ups.
func (r *records) probe(k pkey, visit func(pkey) bool) {
	have := &r.have[family(k)].count
	for l := k.bits + 1; l <= probed(k); l++ {
		for j := uint64(0); have[l] > 0 && j < 1<<(l-k.bits); j++ {
			if o := k.child(l, j); r.head(o) != 0 && !visit(o) {
				return
			}
		}
	}
	if !k.is4() {
		r.probeLong(k, visit)
	}
}

// probeLong does what probe does, for the prefixes longer than /64.
func (r *records) probeLong(k pkey, visit func(pkey) bool) {
	list := func(hi uint64) bool {
		for _, o := range r.long[hi] {
			if o != k && k.covers(o) && !visit(o) {
				return false
			}
		}
		return true
	}
	switch n := uint64(1) << (64 - min(k.bits, 64)); {
	case k.bits >= 64:
		list(k.hi)
	case n <= uint64(len(r.long)):
		for j := range n {
			if !list(k.hi | j) {
				return
			}
		}
	default:
		for hi := range r.long {
			if !list(hi) {
				return
			}
		}
	}
}

// eachPrefix calls visit for every prefix that has entries, until visit returns false.
func (r *records) eachPrefix(visit func(pkey) bool) {
	r.heads.each(func(i uint32) bool { return visit(r.at(i).key()) })
}

// eachOf calls visit for the nodes of one origin.
func (r *records) eachOf(origin uint16, visit func(uint32, *node)) {
	for i := uint32(1); i <= r.used; i++ {
		if n := r.at(i); n.kind != 0 && r.origins.idOf(n) == origin {
			visit(i, n)
		}
	}
}
