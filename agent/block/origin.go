package block

import "fmt"

// origins are the nodes whose entries the table has, including this node, and their logs.
type origins struct {
	list []*origin // index 0 is this node
	ids  map[string]uint16
	last uint16 // the origin that find found last

	logs    []*log
	logIDs  map[logKey]uint16
	lastLog uint16 // the result of the last addLog
	own     uint16 // number of the log in which this node writes now
	lists   uint16 // the same for its blocks that stand on a DNS list alone

	budget Budget // the budget of each other origin
	at     uint32 // when the budgets were last applied, in seconds since 1970; 0: the state file is being read
}

// origin is one node.
type origin struct {
	name      string
	suspended bool
	void      Stamp    // an origin clear has made entries with stamps up to this one void
	opened    int      // how many standing blocks its clears and allows have ended since the start
	entries   Families // how many entries of it the table has
	quota     quota
}

// log has what one origin said in one epoch.
type log struct {
	origin  uint16
	epoch   uint64
	entries int    // number of entries; an empty log can be replaced by another one
	given   uint64 // the last number that this node gave, in the logs in which it writes now
	numbers numbers
}

type logKey struct {
	origin uint16
	epoch  uint64
}

// maxEpochs is how many logs of one origin the table can have.
const maxEpochs = 256

func newOrigins(self string, epoch uint64, budget Budget) origins {
	return origins{
		budget: budget,
		list:   []*origin{{name: self}}, ids: map[string]uint16{self: 0},
		logs: []*log{{epoch: epoch}, {epoch: ListEpoch(epoch)}}, logIDs: map[logKey]uint16{{0, epoch}: 0, {0, ListEpoch(epoch)}: 1}, lists: 1,
	}
}

// self returns this node.
func (o *origins) self() *origin { return o.list[0] }

// current returns the log in which this node writes now.
func (o *origins) current() *log { return o.logs[o.own] }

// writes reports whether this node writes in a log now.
func (o *origins) writes(log uint16) bool { return log == o.own || log == o.lists }

// logFor returns the log in which this node writes an entry with that List.
func (o *origins) logFor(list uint16) uint16 {
	if list != 0 {
		return o.lists
	}
	return o.own
}

// number returns the next number of a log in which this node writes.
func (o *origins) number(log uint16) uint64 {
	o.logs[log].given++
	return o.logs[log].given
}

// heard notes that a number is in use in a log. Numbers of this node come back from the state file and from other nodes.
func (o *origins) heard(log uint16, seq uint64) {
	if o.writes(log) {
		o.logs[log].given = max(o.logs[log].given, seq)
	}
}

// idOf returns the origin of n. 0 is this node.
func (o *origins) idOf(n *node) uint16 { return o.logs[n.log].origin }

func (o *origins) of(n *node) *origin { return o.list[o.idOf(n)] }

// hides reports whether n does not count here.
func (o *origins) hides(n *node) bool {
	if n.marks&hidden != 0 {
		return true
	}
	by := o.of(n)
	return by.suspended || n.stamp <= by.void
}

// find returns the number of an origin.
func (o *origins) find(name string) (id uint16, ok bool) {
	if o.list[o.last].name == name {
		return o.last, true
	}
	if id, ok = o.ids[name]; ok {
		o.last = id
	}
	return id, ok
}

// add returns the number of an origin. It adds the origin if it is new.
func (o *origins) add(name string) (uint16, error) {
	if id, ok := o.find(name); ok {
		return id, nil
	}
	if len(o.list) >= 1<<16-1 {
		return 0, fmt.Errorf("%w: too many origins", errEntry)
	}
	id := uint16(len(o.list))
	o.list = append(o.list, &origin{name: name, quota: quota{limit: o.budget}})
	o.ids[name] = id
	return id, nil
}

// addLog returns the number of a log. It adds the log if it is new.
func (o *origins) addLog(origin uint16, epoch uint64) (uint16, error) {
	if l := o.logs[o.lastLog]; l.origin == origin && l.epoch == epoch {
		return o.lastLog, nil
	}
	k := logKey{origin, epoch}
	if id, ok := o.logIDs[k]; ok {
		o.lastLog = id
		return id, nil
	}
	n, empty := 0, -1
	for id, l := range o.logs {
		if l.origin == origin {
			if n++; l.entries == 0 && !o.writes(uint16(id)) {
				empty = id
			}
		}
	}
	if empty >= 0 {
		l := o.logs[empty]
		delete(o.logIDs, logKey{origin, l.epoch})
		l.epoch, l.given, o.logIDs[k] = epoch, 0, uint16(empty)
		return uint16(empty), nil
	}
	if n >= maxEpochs || len(o.logs) >= 1<<16-1 {
		return 0, fmt.Errorf("%w: origin %.40q has too many epochs", errEntry, o.list[origin].name)
	}
	id := uint16(len(o.logs))
	o.logs = append(o.logs, &log{origin: origin, epoch: epoch})
	o.logIDs[k] = id
	return id, nil
}

// log returns the log of an origin and epoch, or nil.
func (o *origins) log(name string, epoch uint64) *log {
	if id, ok := o.find(name); ok {
		if l, ok := o.logIDs[logKey{id, epoch}]; ok {
			return o.logs[l]
		}
	}
	return nil
}

func (o *origins) info(id int) LogInfo {
	l := o.logs[id]
	info := LogInfo{Origin: o.list[l.origin].name, Epoch: l.epoch, Live: l.numbers.live, Top: l.numbers.top()}
	if o.writes(uint16(id)) {
		info.Top = l.given
	}
	return info
}
