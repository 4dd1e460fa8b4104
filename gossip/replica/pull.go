package replica

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// Receive handles a message of another node. A malformed message is counted and changes nothing.
func (n *Node) Receive(from string, msg []byte) {
	now := n.o.Clock()
	came, later := now.Add(-n.o.Net.Behind()), n.understands(from, 3)
	n.mu.Lock()
	defer n.unlock()
	n.came, n.fromLater = came, later
	n.stats.Received++
	n.stats.ReceivedBytes += uint64(len(msg))
	if from == n.o.Node {
		return
	}
	n.receive(from, msg, now, true)
}

func (n *Node) receive(from string, msg []byte, now time.Time, outer bool) {
	kind, r, err := open(msg, n.o.Wire)
	if err == nil {
		err = n.dispatch(from, kind, r, now, outer)
	}
	switch {
	case errors.Is(err, errVersion):
		n.stats.UnknownVersion++
	case errors.Is(err, errKind):
		n.stats.UnknownKind++
	case errors.Is(err, errForged):
		n.stats.Refused++
		n.alarms.raise("forged "+from, fmt.Sprintf("host %.64q speaks in the name of another", from), now)
	case err != nil:
		n.stats.Malformed++
	}
}

func (n *Node) dispatch(from string, kind byte, r *reader, now time.Time, outer bool) error {
	switch kind {
	case kindRecords:
		return n.onRecords(from, r, now)
	case kindDigest:
		return n.onDigest(from, r, now)
	case kindPull:
		return n.onPull(from, r, now)
	case kindReply:
		return n.onReply(from, r, now)
	case kindEvidence:
		return n.onEvidence(from, r, now)
	case kindHello:
		return n.onHello(from, r, now)
	case kindKnown:
		return n.onKnown(from, r, now)
	case kindGuessed:
		return n.onGuessed(from, r, now)
	case kindWhy:
		return n.onWhy(from, r, now)
	case kindBecause:
		return n.onBecause(r, now)
	case kindBundle:
		if !outer {
			return wireError(kind)
		}
		for len(r.b) > 0 {
			m := r.take(int(min(r.uvarint(), MaxMessage)))
			if r.bad {
				return wireError(kind)
			}
			n.receive(from, m, now, false)
		}
		return nil
	}
	return errKind
}

func (n *Node) onRecords(from string, r *reader, now time.Time) error {
	origin, epoch, at, top := r.name(), r.u64(), r.clock(), r.uvarint()
	var know spans
	if l := n.lanes[laneKey{origin, epoch}]; l != nil {
		know = l.know
	}
	told := r.run(origin, epoch, know)
	if r.bad || top >= 1<<63 {
		return wireError(kindRecords)
	}
	if origin != from { // entries of third nodes come only in replies
		return errForged
	}
	n.clock.note(from, at, now)
	l := n.meet(origin, epoch, now)
	if l == nil {
		return nil
	}
	if n.take(l, told, now); n.writes(l) || top <= max(l.latest, l.know.top())+maxJump {
		n.hear(l, top, now)
	}
	return nil
}

// take merges what a message tells of l into the table. The caller must not use t any more.
func (n *Node) take(l *lane, t *run, now time.Time) {
	if t.entries = n.learn(l, t, now); len(t.entries) > 0 && n.o.News != nil {
		n.news = append(n.news, t)
	} else {
		t.free()
	}
}

// learn does what take does, and returns the entries that changed the table.
func (n *Node) learn(l *lane, t *run, now time.Time) (news []block.Entry) {
	n.stats.UnknownRecords += uint64(len(t.foreign))
	for _, seq := range t.foreign {
		l.ignore(seq)
	}
	list := t.entries
	if len(l.skip) > 0 {
		list = slices.DeleteFunc(list, func(e block.Entry) bool { return l.skip.has(e.Seq) })
	}
	if len(list) == 0 {
		return list
	}
	base := max(l.latest, l.know.top())
	if top := list[len(list)-1].Seq; n.writes(l) || top > base+maxJump {
		n.hear(l, top, now)
		if n.writes(l) { // this node has its own entries: these are another node's of the same name
			return list[:0]
		}
		list = slices.DeleteFunc(list, func(e block.Entry) bool { return e.Seq > base+maxJump })
	}
	n.breakers.watch(l.origin, list, now)
	return n.merge(l, slices.DeleteFunc(list, func(e block.Entry) bool {
		if e.Cause == block.Feed {
			n.refuse(l, e.Seq, errFeed, now)
		}
		return e.Cause == block.Feed
	}), now)
}

// merge merges entries of l into the table. It returns those that changed the table, in the memory of list.
func (n *Node) merge(l *lane, list []block.Entry, now time.Time) (news []block.Entry) {
	opens, early := false, block.StampAt(now.Add(block.MaxAhead))|0xffff
	news = list[:0] // in the places of entries that are merged already
	n.table.MergeAll(list, now, func(i int, isNew bool, err error) {
		e := &list[i]
		if err != nil {
			n.refuse(l, e.Seq, err, now)
			return
		}
		n.stats.Merged++
		l.learn(e.Seq, e.Seq)
		if e.Stamp > early {
			n.stats.Early++
			n.alarms.raise("early "+l.origin, fmt.Sprintf("entries of host %.64q are stamped %s, ahead of the clock: they wait for their time", l.origin, e.Stamp.Time().Format(time.RFC3339)), now)
		}
		if !isNew {
			return
		}
		opens = opens || e.Opens()
		if news = news[:len(news)+1]; len(news) <= i {
			news[len(news)-1] = *e
		}
	})
	if opens {
		n.breakers.watchOpening(l.origin, now)
	}
	return news
}

// refuse notes that the table does not take an entry.
func (n *Node) refuse(l *lane, seq uint64, err error, now time.Time) {
	if errors.Is(err, block.ErrFull) {
		n.full = now
		n.alarms.raise("full", "entries of other hosts do not fit any more: "+err.Error(), now)
	} else {
		n.alarms.raise("refused "+l.origin, fmt.Sprintf("an entry of host %.64q is refused: %v", l.origin, err), now)
	}
	n.stats.Refused++
	l.ignore(seq)
}

var errFeed = errors.New("every host has its own feeds")

// learn notes that all entries with the numbers from ... to are known.
func (l *lane) learn(from, to uint64) {
	l.know = l.know.add(from, to)
	if len(l.know) > maxSpans {
		l.know = l.know[:maxSpans]
	}
	l.latest = max(l.latest, l.know.top())
}

// ignore notes an entry that this node does not take, so that it does not ask for it again.
func (l *lane) ignore(seq uint64) {
	if l.skip = l.skip.add(seq, seq); len(l.skip) > maxSpans {
		l.skip = l.skip[1:]
	}
}

// ---- comparing

func (n *Node) hello(to string, now time.Time) {
	b := binary.AppendUvarint(header(nil, kindHello), millis(now))
	n.send(to, binary.BigEndian.AppendUint64(b, hashOf(n.digestList(n.later.has(to)))))
}

func (n *Node) onHello(from string, r *reader, now time.Time) error {
	at, hash := r.clock(), r.u64()
	if r.bad {
		return wireError(kindHello)
	}
	n.clock.note(from, at, now)
	if list := n.digestList(n.fromLater); hashOf(list) != hash {
		n.send(from, n.digest(list, digestAnswer, now))
	}
	return nil
}

func (n *Node) onDigest(from string, r *reader, now time.Time) error {
	flags, at, list := r.byte(), r.clock(), []digestEntry(nil)
	if !r.bad {
		list = r.digest()
	}
	if r.bad {
		return wireError(kindDigest)
	}
	n.clock.note(from, at, now)
	theirs := make(map[laneKey]spans, len(list))
	for _, d := range list {
		theirs[laneKey{d.origin, d.epoch}] = d.know
		l := n.meet(d.origin, d.epoch, now)
		if l == nil {
			continue
		}
		n.hear(l, d.know.top(), now)
		if n.writes(l) {
			continue
		}
		if missing := d.know.minus(l.know).minus(l.skip); len(missing) > 0 {
			l.offer.peer, l.offer.have, l.offer.at = from, d.know, now
			n.tryPull(l, now)
		}
	}
	if flags&digestAnswer == 0 {
		return nil
	}
	mine := n.digestList(n.fromLater)
	for _, d := range mine {
		t, ok := theirs[laneKey{d.origin, d.epoch}]
		if !ok && flags&digestPartial != 0 {
			continue
		}
		if len(d.know.minus(t)) > 0 {
			n.send(from, n.digest(mine, 0, now))
			break
		}
	}
	return nil
}

// tryPull asks for missing entries of l. It asks the peer that began a series of replies, else one that offered them, else
// the origin.
func (n *Node) tryPull(l *lane, now time.Time) {
	if n.writes(l) || l.pull.id != 0 || n.pulls >= maxPulls || now.Before(l.quiet) && l.quiet.Sub(now) < time.Hour {
		return
	}
	ripe := l.ripe[len(l.ripe)-1]
	var to string
	var missing spans
	if s := &l.series; s.peer != "" && len(s.got) > 0 && now.Sub(s.last).Abs() > patience {
		s.peer, s.got, s.need = "", nil, nil // the peer no longer has what it knew: ask others
		l.offer.peer = ""
	}
	if s := &l.series; s.peer != "" && !n.settle(l) {
		if to, missing = s.peer, s.need[l.epoch].minus(l.know).minus(l.skip).minus(s.got).upto(ripe); len(missing) == 0 {
			return // it is on its way
		}
	}
	if o := &l.offer; o.peer != "" && len(missing) == 0 {
		if missing = o.have.minus(l.know).minus(l.skip); len(missing) == 0 {
			o.peer, o.have = "", nil
		}
		to, missing = o.peer, missing.upto(ripe)
	}
	if len(missing) == 0 && ripe > 0 && n.hearers(l).has(l.origin) && l.current() == n.newest[l.origin] && l.origin != n.o.Node {
		to, missing = l.origin, spans{{1, ripe}}.minus(l.know).minus(l.skip)
	}
	if len(missing) == 0 {
		return
	}
	if to != l.series.peer {
		l.series.peer, l.series.got, l.series.need = to, nil, nil
	}
	n.pullID++
	wait := max(l.patience, pullTimeout)
	if t := n.trips[to]; t != nil {
		wait = max(wait, t.timeout())
	}
	l.pull = pull{n.pullID, to, slices.Clone(missing.lowest(maxAsked)), now, now.Add(wait)}
	p := &l.pull
	n.pulls++
	n.stats.Pulls++
	b := binary.AppendUvarint(header(nil, kindPull), p.id)
	b = putString(b, l.origin)
	b = binary.BigEndian.AppendUint64(b, l.epoch)
	b = binary.AppendUvarint(b, chunk)
	n.send(to, putSpans(b, p.asked))
}

// settle ends the series of l if this node has everything that the peer knew. It returns true if no series is open.
func (n *Node) settle(l *lane) bool {
	s := &l.series
	if s.peer == "" {
		return true
	}
	if l.pull.id != 0 || len(s.got) == 0 {
		return false
	}
	for epoch, need := range s.need {
		o := n.lanes[laneKey{l.origin, epoch}]
		if o == nil {
			return false
		}
		lack := need.minus(o.know).minus(o.skip)
		if o.series.peer == s.peer {
			lack = lack.minus(o.series.got)
		}
		if len(lack) > 0 {
			return false
		}
	}
	for _, a := range s.got {
		l.learn(a.from, a.to)
	}
	s.peer, s.got, s.need = "", nil, nil
	return true
}

// overdue reports whether the reply to a pull is late. All messages that came before seen were received; later ones may wait
// behind others. live says that the peer is still a member.
func (p *pull) overdue(now, seen time.Time, live bool) bool {
	wait := p.deadline
	if !live {
		wait = p.sent.Add(pullTimeout)
	}
	return seen.After(wait) || p.deadline.Sub(now) > time.Minute // the clock was set back
}

func (n *Node) donePull(l *lane) {
	l.pull = pull{}
	n.pulls--
}

// answered finds the pull that a reply belongs to, and ends it. A late reply is accepted too, unless another peer was asked
// since: the series of that peer would not account for the numbers in the reply.
func (n *Node) answered(l *lane, id uint64, from string) (asked spans, ok bool) {
	var p pull
	switch now := l.pull; {
	case id == 0:
		return nil, false
	case now.id == id && now.peer == from:
		p = now
	case l.late.id == id && l.late.peer == from && (now.id == 0 || now.peer == from):
		p = l.late
		if l.series.peer != from {
			l.series.peer, l.series.got, l.series.need = from, nil, nil
		}
	default:
		return nil, false
	}
	t := n.trips[from]
	if t == nil {
		t = &trip{}
		n.trips[from] = t
	}
	t.measure(n.came.Sub(p.sent))
	if l.pull.id != 0 {
		n.donePull(l)
	}
	l.late, l.patience = pull{}, 0
	return p.asked, true
}

// mayServe reports whether this node has not sent too much in this second to answer once more.
func (n *Node) mayServe(now time.Time) bool {
	if s := now.Unix(); s != n.servedAt {
		n.servedAt, n.served = s, 0
	}
	if n.served >= servedBytes {
		n.stats.Dropped++
		return false
	}
	return true
}

func (n *Node) onPull(from string, r *reader, now time.Time) error {
	id, origin, epoch, limit, asked := r.uvarint(), r.name(), r.u64(), r.uvarint(), r.spans()
	if r.bad {
		return wireError(kindPull)
	}
	if !n.mayServe(now) { // the peer will ask again
		return nil
	}
	var known spans
	l := n.lanes[laneKey{origin, epoch}]
	if origin == n.o.Node && n.clock.muted(now) { // entries that it does not tell may have replaced those that it told
		l = nil
	}
	if l != nil {
		if n.writes(l) {
			n.flush(now)
		}
		known = l.know
	}
	have := asked.and(known)
	size := int(min(limit, chunk)) - 1024 // for what comes before the records
	w := runWriter{plain: !n.fromLater}
	var complete spans
	for _, a := range have.lowest(maxSpans) {
		cut := uint64(0)
		n.table.Log(origin, epoch, a.from, a.to, func(e *block.Entry) bool {
			if w.b == nil {
				w.start(e.Seq-1, e.Stamp)
			}
			if !w.add(e, size) {
				cut = e.Seq
				return false
			}
			return true
		})
		if cut > 0 {
			if cut > a.from {
				complete = append(complete, span{a.from, cut - 1})
			}
			break
		}
		complete = append(complete, a)
	}
	if w.b == nil {
		w.start(0, 0)
	}
	b := binary.AppendUvarint(header(make([]byte, 0, len(w.b)+1024), kindReply), id)
	b = putString(b, origin)
	b = binary.BigEndian.AppendUint64(b, epoch)
	b = binary.AppendUvarint(b, millis(now))
	all := 0
	at := len(b)
	if l != nil {
		for _, o := range n.lanes.sorted() {
			if o.origin != origin || o.listed() != l.listed() || o != l && n.table.Live(origin, o.epoch) == 0 {
				continue
			}
			known := o.know
			if n.writes(o) { // include the newest entries: they may have replaced some that the reply lacks
				if seq := n.given(o); seq > 0 {
					known = spans{{1, seq}}
				}
			}
			b = putSpans(binary.BigEndian.AppendUint64(b, o.epoch), known)
			all++
		}
	}
	b = slices.Insert(b, at, binary.AppendUvarint(nil, uint64(all))...)
	b = append(putSpans(b, complete), w.b...)
	n.served += len(b)
	n.send(from, b)
	return nil
}

func (n *Node) onReply(from string, r *reader, now time.Time) error {
	id, origin, epoch, at, known, complete := r.uvarint(), r.name(), r.u64(), r.clock(), r.known(), r.spans()
	if r.bad {
		return wireError(kindReply)
	}
	l := n.lanes[laneKey{origin, epoch}]
	if l == nil {
		return nil
	}
	if id == 0 && n.writes(l) { // the reply to a request of Confirmed
		n.receipts[from] = receipt{epoch, known[epoch]}
		return nil
	}
	waited := id == l.pull.id || id == l.late.id
	if !waited && len(complete.minus(l.know).minus(l.skip).minus(l.series.got)) == 0 {
		n.stats.Late++ // everything in it is known already
		return nil
	}
	told := r.run(origin, epoch, l.know)
	if r.bad {
		return wireError(kindReply)
	}
	n.clock.note(from, at, now)
	none := len(told.entries) == 0 && told.known == 0
	l.noteBare(told.entries)
	asked, ok := n.answered(l, id, from)
	if !ok {
		n.stats.Late++
		n.take(l, told, now) // the entries are good, whoever asked for them
		return nil
	}
	n.take(l, told, now)
	// Entries that the table refused are not known.
	complete = complete.and(asked).minus(l.skip)
	for _, a := range complete {
		l.series.got = l.series.got.add(a.from, a.to)
	}
	for epoch, k := range known {
		o := n.meet(origin, epoch, now)
		if o == nil { // the epoch is refused for now; the series stays open
			continue
		}
		if n.writes(o) {
			delete(known, epoch)
			continue
		}
		k = k.upto(max(o.latest, o.know.top(), asked.top()) + maxJump)
		known[epoch] = k
		n.hear(o, k.top(), now)
		if o != l && o.offer.peer == "" && len(k.minus(o.know).minus(o.skip)) > 0 {
			o.offer.peer, o.offer.have, o.offer.at = from, k, now
		}
	}
	l.series.need, l.series.last = known, now
	n.settle(l)
	if len(complete) == 0 && none {
		l.offer.peer, l.series.peer = "", ""
		l.backoff = min(max(2*l.backoff, time.Second), time.Minute)
		l.quiet = now.Add(l.backoff)
		return nil
	}
	l.backoff = 0
	n.tryPull(l, now)
	return nil
}
