package accounts

import (
	"hash/fnv"
	"slices"
	"strings"
	"unicode"
)

// An account is a name that somebody has logged in to. Its fields are stored as JSON. Times are seconds since 1970.
type account struct {
	Name    string    `json:"name"`
	Also    []string  `json:"also,omitempty"` // see twins
	First   uint32    `json:"first"`
	Last    uint32    `json:"last"`
	Places  []place   `json:"places,omitempty"`
	Failing []failing `json:"failing,omitempty"`
	More    *window   `json:"more,omitempty"`  // networks that no longer have a place
	Guess   *guess    `json:"guess,omitempty"` // only as it is stored

	today, new uint32 // a day, and how many new networks it had
}

// A place is a network from which somebody logs in to an account.
type place struct {
	Source source `json:"source"` // the last one
	First  uint32 `json:"first"`
	Last   uint32 `json:"last"`
	Days   uint32 `json:"days"`
	Doubt  bool   `json:"doubt,omitempty"` // one of too many that were new on a day: it speaks for nobody else

	indexed bool
}

// failing is a network from which logins to an account fail.
type failing struct {
	Source source `json:"source"` // the last one
	Since  uint32 `json:"since"`
	Last   uint32 `json:"last"`
	Times  uint32 `json:"times"`
	Known  bool   `json:"known,omitempty"` // somebody logs in from that network
}

// place returns the place of an account in the network of a source, nil if there is none.
func (a *account) place(s source) *place {
	for i := range a.Places {
		if a.Places[i].Source.network() == s.network() {
			return &a.Places[i]
		}
	}
	return nil
}

// left says whether somebody logged in from the network of a source before others took its place.
func (a *account) left(s source, at uint32) bool {
	return a.More != nil && a.More.has(s.networkHash(), at)
}

// failed notes that logins have failed.
func (a *account) failed(s source, n int, at uint32, known bool) {
	i := slices.IndexFunc(a.Failing, func(f failing) bool { return f.Source.network() == s.network() })
	if i < 0 {
		if len(a.Failing) >= maxFailing && !a.makeRoom(known) {
			return
		}
		i = len(a.Failing)
		a.Failing = append(a.Failing, failing{Since: at})
	}
	f := &a.Failing[i]
	if at > f.Last+newMatter {
		f.Since, f.Times = at, 0
	}
	f.Source, f.Last, f.Known = s, max(f.Last, at), known
	f.Times += uint32(n)
}

// makeRoom forgets the oldest stranger. A known network that fails is somebody's saved password, and no stranger pushes it out.
func (a *account) makeRoom(forKnown bool) bool {
	oldest := -1
	for i, f := range a.Failing {
		if !f.Known && (oldest < 0 || f.Last < a.Failing[oldest].Last) {
			oldest = i
		}
	}
	if oldest < 0 && forKnown {
		for i, f := range a.Failing {
			if oldest < 0 || f.Last < a.Failing[oldest].Last {
				oldest = i
			}
		}
	}
	if oldest < 0 {
		return false
	}
	a.Failing = slices.Delete(a.Failing, oldest, oldest+1)
	return true
}

// people are all accounts.
type people struct {
	shards   [shards]shard
	known    int
	span     uint32            // of account.More
	alias    map[string]string // another name of an account -> its name
	sources  map[source]int    // how many accounts log in from a source
	networks map[source]crowd  // ... from a network, but for the places in doubt
}

// A crowd is who logs in from a network.
type crowd struct {
	accounts int
	since    uint32
}

const shards = 256

// A shard is what is stored together.
type shard struct {
	of      map[string]*account
	unsaved bool
	urgent  bool   // the next Save must have it
	saved   uint32 // when it was saved last
	pause   uint32 // seconds until it is saved again
}

func (p *people) init(keep uint32) {
	p.span = min(keep, knownSpan) / 2
	p.alias, p.sources, p.networks = map[string]string{}, map[source]int{}, map[source]crowd{}
}

func (p *people) shard(name string) *shard {
	h := fnv.New32a()
	h.Write([]byte(name))
	return &p.shards[h.Sum32()%shards]
}

// find returns the account with a name, nil if nobody has logged in to it.
func (p *people) find(name string) *account {
	if as, ok := p.alias[name]; ok {
		name = as
	}
	return p.shard(name).of[name]
}

// add adds an account, in the place of the one without a login for the longest time if there are too many.
func (p *people) add(a *account) {
	x := p.shard(a.Name)
	if x.of == nil {
		x.of = map[string]*account{}
	}
	if len(x.of) >= maxAccounts/shards {
		var oldest *account
		for _, o := range x.of {
			if oldest == nil || o.Last < oldest.Last {
				oldest = o
			}
		}
		p.remove(oldest)
	}
	x.of[a.Name], x.unsaved = a, true
	p.known++
	for _, also := range a.Also {
		p.alias[also] = a.Name
	}
	for i := range a.Places {
		p.index(&a.Places[i], true)
	}
}

func (p *people) remove(a *account) {
	x := p.shard(a.Name)
	delete(x.of, a.Name)
	x.unsaved = true
	p.known--
	for _, also := range a.Also {
		delete(p.alias, also)
	}
	for i := range a.Places {
		p.index(&a.Places[i], false)
	}
}

// index counts a place among those from which somebody logs in, or no longer.
func (p *people) index(x *place, on bool) {
	if x.indexed == on {
		return
	}
	x.indexed = on
	n := 1
	if !on {
		n = -1
	}
	if p.sources[x.Source] += n; p.sources[x.Source] <= 0 {
		delete(p.sources, x.Source)
	}
	if x.Doubt {
		return
	}
	network := x.Source.network()
	c := p.networks[network]
	if c.accounts += n; c.accounts <= 0 {
		delete(p.networks, network)
		return
	}
	if c.since == 0 || x.First < c.since {
		c.since = x.First
	}
	p.networks[network] = c
}

// leave makes room for another place. Some accounts have hundreds, such as a login that all tills of a chain of shops share.
func (p *people) leave(a *account, at uint32) {
	oldest := 0
	for i := range a.Places {
		if a.Places[i].Last < a.Places[oldest].Last {
			oldest = i
		}
	}
	x := &a.Places[oldest]
	if a.More == nil {
		a.More = &window{span: p.span}
	}
	if within(x.Last, at, 2*p.span) {
		a.More.add(x.Source.networkHash(), at)
	}
	p.index(x, false)
	a.Places = slices.Delete(a.Places, oldest, oldest+1)
}

// visit notes a login, and says whether its network is new for the account.
func (p *people) visit(a *account, s source, at uint32) (isNew bool) {
	x := a.place(s)
	if x == nil {
		isNew = !a.left(s, at)
		if len(a.Places) >= maxPlaces {
			p.leave(a, at)
		}
		if a.today != at/day {
			a.today, a.new = at/day, 0
		}
		a.new++
		a.Places = append(a.Places, place{Source: s, First: at, Doubt: a.new > newNetworksADay})
		x = &a.Places[len(a.Places)-1]
	}
	p.index(x, false)
	if at/day > x.Last/day {
		x.Days++
		x.Doubt = x.Doubt && x.Days < 2
	}
	x.Source, x.Last = s, max(x.Last, at)
	p.index(x, true)
	a.Last = max(a.Last, at)
	if a.First == 0 || at < a.First {
		a.First = at
	}
	p.shard(a.Name).unsaved = true
	return isNew
}

// sweep forgets what is older than keep, and who logged in from where longer ago than a place is known.
func (p *people) sweep(x *shard, now, keep uint32) {
	for _, a := range x.of {
		old := func(at uint32) bool { return !within(at, now, keep) }
		was := len(a.Places) + len(a.Failing)
		for i := range a.Places {
			if !within(a.Places[i].Last, now, min(keep, knownSpan)) {
				p.index(&a.Places[i], false)
			}
		}
		a.Places = slices.DeleteFunc(a.Places, func(x place) bool { return old(x.Last) })
		a.Failing = slices.DeleteFunc(a.Failing, func(f failing) bool { return old(f.Last) })
		if a.More != nil {
			number := a.More.Number
			if a.More.len(now) == 0 {
				a.More = nil
			}
			x.unsaved = x.unsaved || a.More == nil || a.More.Number != number
		}
		if len(a.Places) == 0 {
			p.remove(a)
		} else if len(a.Places)+len(a.Failing) != was {
			x.unsaved = true
		}
	}
}

// clean returns a login name as accounts are found by it, empty if it can be none.
func clean(login []byte) string {
	if len(login) == 0 || len(login) > maxName {
		return ""
	}
	name := strings.ToLower(strings.TrimSpace(string(login)))
	if strings.ContainsFunc(name, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return "" // it would change the terminals and messages that it is written to
	}
	return name
}
