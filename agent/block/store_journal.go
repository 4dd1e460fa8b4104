package block

// journal keeps the entries that the state file does not have yet. An attack can bring a hundred thousand of them within a
// second. So it keeps copies of the nodes, which are a third as long as entries, and it never moves them to grow.
type journal struct {
	chunks   [][]node
	len      int
	logs     []logKey      // the copies have an index of this list in next, because the numbers of logs are used again
	accounts               // of the copies, for the same reason
	whole    map[int]Entry // by place: the few entries that have more than a node can hold
}

// chunkMost is how many nodes a chunk can have.
const chunkMost = 1 << 12

func (j *journal) add(n *node, from logKey, a account) {
	if k := len(j.logs); k == 0 || j.logs[k-1] != from {
		j.logs = append(j.logs, from)
	}
	last := len(j.chunks) - 1
	if last < 0 || len(j.chunks[last]) == cap(j.chunks[last]) {
		j.chunks = append(j.chunks, make([]node, 0, min(max(j.len, 16), chunkMost)))
		last++
	}
	j.chunks[last] = append(j.chunks[last], *n)
	own := &j.chunks[last][len(j.chunks[last])-1]
	if own.next = uint32(len(j.logs) - 1); a.grounds != "" {
		own.hits, own.marks = a.hits, own.marks&^grounded
		j.open(own, a.grounds)
	}
	j.len++
}

func (j *journal) addWhole(e *Entry) {
	if j.whole == nil {
		j.whole = map[int]Entry{}
	}
	j.whole[j.len] = *e
	j.add(&node{}, logKey{}, account{})
}

// entries returns the entries in the order in which they were added. origins has their origins.
func (j *journal) entries(origins []*origin) []Entry {
	if j.len == 0 {
		return nil
	}
	list := make([]Entry, j.len)
	place := 0
	for _, chunk := range j.chunks {
		for i := range chunk {
			n := &chunk[i]
			log := &j.logs[n.next]
			n.tell(&list[place], origins[log.origin].name, log.epoch, &j.accounts)
			place++
		}
	}
	for place, e := range j.whole {
		list[place] = e
	}
	return list
}
