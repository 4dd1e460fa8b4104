package block

// Grounds is a compact evidence summary that explains an automatic block. Unlike Entry.Reason, it is replicated to all
// nodes. Package score encodes and decodes it. The table only limits its length, because a peer can send anything.
type Grounds string

// MaxGrounds is the maximum length of a Grounds value in bytes.
const MaxGrounds = 32

// EachMissingEvidence calls visit for each peer's replication log that has automatic blocks without an evidence
// summary. It passes the lowest and highest sequence numbers of those blocks. visit must not use the block table.
func (t *Table) EachMissingEvidence(visit func(origin string, epoch, from, to uint64)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	type ends struct{ from, to uint64 }
	found := make([]ends, len(t.origins.logs))
	for i := uint32(1); i <= t.records.maxID; i++ {
		n := t.records.at(i)
		if !n.isAutomatic() || n.flags&(flagHasEvidence|flagDNSBLOnly) != 0 || n.seq == 0 || t.origins.originID(n) == 0 {
			continue
		}
		if e := &found[n.log]; e.from == 0 {
			*e = ends{n.seq, n.seq}
		} else {
			*e = ends{min(e.from, n.seq), max(e.to, n.seq)}
		}
	}
	for id, e := range found {
		if l := t.origins.logs[id]; e.from != 0 {
			visit(t.origins.origins[l.origin].name, l.epoch, e.from, e.to)
		}
	}
}

// evidence is the hit count and evidence summary of a block. Most blocks in an attack share the same values, so each
// distinct value is interned, and a record stores its ID in the hits field.
type evidence struct {
	hits    uint32
	summary Grounds
}

// evidencePool interns evidence values with reference counting. Its size is bounded, because a peer could invent a new
// value for every block.
type evidencePool struct {
	list []evidenceRef // indexed by evidence ID
	ids  map[evidence]uint32
	free []uint32
}

type evidenceRef struct {
	evidence
	refCount uint32 // number of records that use this value; 0 if the slot is free
}

// maxEvidenceValues limits the distinct values in an evidencePool, and so its memory to about 30 MB. Beyond that,
// blocks are stored without their evidence summary.
const maxEvidenceValues = 1 << 18

// acquire returns the ID of the given evidence value, adding the value if necessary, and increments its reference
// count. It returns false if the pool is full.
func (pool *evidencePool) acquire(a evidence) (uint32, bool) {
	if id, ok := pool.ids[a]; ok {
		pool.list[id].refCount++
		return id, true
	}
	var id uint32
	switch n := len(pool.free); {
	case n > 0:
		id = pool.free[n-1]
		pool.free = pool.free[:n-1]
	case len(pool.list) < maxEvidenceValues:
		id = uint32(len(pool.list))
		pool.list = append(pool.list, evidenceRef{})
	default:
		return 0, false
	}
	if pool.ids == nil {
		pool.ids = map[evidence]uint32{}
	}
	pool.list[id] = evidenceRef{a, 1}
	pool.ids[a] = id
	return id, true
}

// attach stores the hit count of n and the evidence summary g in the pool, and replaces n.hits with their ID. If the
// pool is full, n is left unchanged.
func (pool *evidencePool) attach(n *record, g Grounds) {
	if g == "" {
		return
	}
	if id, ok := pool.acquire(evidence{n.hits, g}); ok {
		n.hits = id
		n.flags = n.flags | flagHasEvidence
	}
}

// release decrements the reference count of an evidence ID, and frees the ID when the count reaches zero.
func (pool *evidencePool) release(id uint32) {
	use := &pool.list[id]
	use.refCount--
	if use.refCount == 0 {
		delete(pool.ids, use.evidence)
		*use, pool.free = evidenceRef{}, append(pool.free, id)
	}
}

// evidenceOf returns the hit count and evidence summary of n.
func (pool *evidencePool) evidenceOf(n *record) evidence {
	if n.flags&flagHasEvidence != 0 {
		return pool.list[n.hits].evidence
	}
	return evidence{hits: n.hits}
}
