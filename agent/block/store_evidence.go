package block

// Grounds say in a few bytes why an automatic block was made. Unlike a Reason they go to all nodes. Package score writes and reads
// them. The table only bounds their length, because another node can send anything.
type Grounds string

// MaxGrounds is the most bytes that Grounds can have.
const MaxGrounds = 32

// Groundless calls visit for each log of another node that has automatic blocks without Grounds. The first and the last of these have the
// numbers from and to. visit must not call the table.
func (t *Table) Groundless(visit func(origin string, epoch, from, to uint64)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	type ends struct{ from, to uint64 }
	found := make([]ends, len(t.origins.logs))
	for i := uint32(1); i <= t.records.used; i++ {
		n := t.records.at(i)
		if !n.automatic() || n.marks&(grounded|listed) != 0 || n.seq == 0 || t.origins.idOf(n) == 0 {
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
			visit(t.origins.list[l.origin].name, l.epoch, e.from, e.to)
		}
	}
}

// account is what a node has in place of its hits if there are grounds too. Most blocks of an attack have the same, so each account is
// stored once, and a node has its number.
type account struct {
	hits    uint32
	grounds Grounds
}

// accounts are the accounts in use. They are bounded, because one member of a cluster could invent a new one for each block.
type accounts struct {
	list []accountUse // by number
	ids  map[account]uint32
	free []uint32
}

type accountUse struct {
	account
	nodes uint32 // how many nodes have it; 0: unused
}

// maxAccounts is how many accounts can be in use. Further blocks are stored without their grounds. They take some 30 MB at most.
const maxAccounts = 1 << 18

// take returns the number of an account for one more node. It returns false if there is no room.
func (x *accounts) take(a account) (uint32, bool) {
	if id, ok := x.ids[a]; ok {
		x.list[id].nodes++
		return id, true
	}
	var id uint32
	switch n := len(x.free); {
	case n > 0:
		id, x.free = x.free[n-1], x.free[:n-1]
	case len(x.list) < maxAccounts:
		id, x.list = uint32(len(x.list)), append(x.list, accountUse{})
	default:
		return 0, false
	}
	if x.ids == nil {
		x.ids = map[account]uint32{}
	}
	x.list[id], x.ids[a] = accountUse{a, 1}, id
	return id, true
}

// open gives n, which has plain hits, an account with these grounds. If there is no room, n stays as it is.
func (x *accounts) open(n *node, g Grounds) {
	if g == "" {
		return
	}
	if id, ok := x.take(account{n.hits, g}); ok {
		n.hits, n.marks = id, n.marks|grounded
	}
}

// give returns what a node took.
func (x *accounts) give(id uint32) {
	use := &x.list[id]
	if use.nodes--; use.nodes == 0 {
		delete(x.ids, use.account)
		*use, x.free = accountUse{}, append(x.free, id)
	}
}

// accountOf returns the hits and the grounds of n.
func (x *accounts) accountOf(n *node) account {
	if n.marks&grounded != 0 {
		return x.list[n.hits].account
	}
	return account{hits: n.hits}
}
