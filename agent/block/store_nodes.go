package block

// node is an entry as the table stores it, in 56 bytes. With the indexes an entry takes about 82 bytes.
type node struct {
	stamp   Stamp
	seq     uint64
	hi, lo  uint64 // the prefix, together with bits
	since   uint32 // seconds since 1970
	until   uint32 // the same; 0: no end
	hits    uint32 // if it is listed: the number of the DNS list, and the hits in 16 bits; if grounded: the number of its account
	next    uint32 // the next node with the same prefix, or the next unused node
	log     uint16 // number of the log that has the entry
	bits    uint8
	kind    Kind // 0: unused
	cause   Cause
	scope   Scope
	counted bool // the tally counts it as in effect
	marks   mark
}

// mark is a set of special properties of a node.
type mark uint8

const (
	early    mark = 1 << iota // its stamp is ahead of the clock
	wide                      // an automatic block of another origin that covers more than a /32 or /64
	over                      // there is no room for it in the budget of its origin
	local                     // other nodes do not get it; see ApplyLocal
	listed                    // an automatic block that stands on a DNS list alone
	idle                      // ... by which the mail server of this host does not refuse
	grounded                  // an automatic block that has Grounds

	hidden = early | wide | over | idle // the entry is stored, but does not count here
)

// nodeOf returns the node of an entry, without its log and the marks for what counts here.
func nodeOf(e *Entry) node {
	k := keyOf(e.Prefix)
	n := node{
		hi: k.hi, lo: k.lo, bits: k.bits, kind: e.Kind, cause: e.Cause, scope: e.Scope,
		stamp: e.Stamp, seq: e.Seq, hits: e.Hits, since: floor32(e.Since), until: e.end(),
	}
	if e.Local {
		n.marks |= local
	}
	if e.List != 0 {
		n.marks |= listed
		n.hits = uint32(e.List)<<16 | min(e.Hits, 1<<16-1)
	}
	return n
}

// tell sets e, which must be empty, to the entry of the node. Only the reason is missing. all has the accounts of grounded nodes.
func (n *node) tell(e *Entry, origin string, epoch uint64, all *accounts) {
	e.Origin, e.Epoch, e.Seq, e.Stamp = origin, epoch, n.seq, n.stamp
	e.Prefix, e.Kind, e.Cause, e.Scope, e.Hits = n.key().prefix(), n.kind, n.cause, n.scope, n.hits
	if n.marks&grounded != 0 {
		a := all.accountOf(n)
		e.Hits, e.Grounds = a.hits, a.grounds
	}
	e.Since, e.Until, e.Local = time32(n.since), time32(n.until), n.marks&local != 0
	if e.List = n.list(); e.List != 0 {
		e.Hits &= 1<<16 - 1
	}
}

// list returns the number of the DNS list on which the block stands alone, or 0.
func (n *node) list() uint16 {
	if n.marks&listed == 0 {
		return 0
	}
	return uint16(n.hits >> 16)
}

func (n *node) key() pkey { return pkey{n.hi, n.lo, n.bits} }

// is reports whether k is the prefix of n.
func (n *node) is(k pkey) bool { return n.lo == k.lo && n.hi == k.hi && n.bits == k.bits }

func (n *node) automatic() bool { return n.kind == Block && n.cause != Manual }

func (n *node) ended(at uint32) bool { return n.until != 0 && n.until <= at }

const chunkBits = 12

// nodes stores the nodes by number, from 1 on. They have no pointers, so the garbage collector need not look at them. They are
// stored in chunks, so growing copies nothing.
type nodes struct {
	chunks []*[1 << chunkBits]node
	used   uint32 // the highest number ever used
	free   uint32 // the first unused node
	live   int
}

func (s *nodes) at(i uint32) *node {
	i--
	return &s.chunks[i>>chunkBits][i&(1<<chunkBits-1)]
}

func (s *nodes) take() uint32 {
	s.live++
	if i := s.free; i != 0 {
		s.free = s.at(i).next
		return i
	}
	if int(s.used) == len(s.chunks)<<chunkBits {
		s.chunks = append(s.chunks, new([1 << chunkBits]node))
	}
	s.used++
	return s.used
}

func (s *nodes) give(i uint32) {
	*s.at(i) = node{next: s.free}
	s.free = i
	s.live--
}
