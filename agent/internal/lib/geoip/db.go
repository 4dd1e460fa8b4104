package geoip

import (
	"fmt"
	"net/netip"
	"os"
	"sync"
	"time"

	"github.com/oschwald/maxminddb-golang/v2"
)

// oldAfter is how old a database may become. Their makers publish new ones every week or month.
const oldAfter = 60 * 24 * time.Hour

// DB answers from several databases: what the first one does not know, the next one may. It is safe for concurrent use.
type DB struct {
	mu    sync.Mutex
	files []file
}

// file is a database as it is on disk, and as it was read.
type file struct {
	path    string
	tried   state     // when it was last read
	seen    state     // when it was last looked at
	use     *database // the last good one; nil: there was none
	trouble error     // why the file on disk is not in use
}

// state tells whether a file has changed.
type state struct {
	time time.Time
	size int64
}

func stateOf(path string) (s state) {
	if info, err := os.Stat(path); err == nil {
		s = state{info.ModTime(), info.Size()}
	}
	return s
}

// New returns a DB of the databases at these paths. Refresh reads them.
func New(paths []string) *DB {
	b := &DB{files: make([]file, len(paths))}
	for i, p := range paths {
		b.files[i].path = p
		b.files[i].seen = stateOf(p)
	}
	return b
}

// Empty reports whether the DB has no databases, readable or not.
func (b *DB) Empty() bool { return len(b.files) == 0 }

// Refresh reads the databases that have changed. One that was written since the last call may still be incomplete, so it is read by the
// next call. A database that cannot be read leaves the one before in use.
func (b *DB) Refresh() {
	for i := range b.files {
		f := &b.files[i] // only Refresh changes tried and seen
		now := stateOf(f.path)
		settled := now == f.seen
		f.seen = now
		if !settled || now == f.tried && now != (state{}) {
			continue
		}
		next, err := readDatabase(f.path)
		f.tried = now
		b.mu.Lock()
		if f.trouble = err; err == nil {
			f.use = next
		}
		b.mu.Unlock()
	}
}

// Troubles says what is wrong with the databases, by path.
func (b *DB) Troubles(now time.Time) map[string]string {
	b.mu.Lock()
	defer b.mu.Unlock()
	all := map[string]string{}
	for i := range b.files {
		switch f := &b.files[i]; {
		case f.trouble == nil && f.use == nil: // it was not read yet
		case f.trouble != nil && f.use == nil:
			all[f.path] = fmt.Sprintf("%s cannot be used: %v", f.path, f.trouble)
		case f.trouble != nil:
			all[f.path] = fmt.Sprintf("%s cannot be used, and the one of %s stays in use: %v", f.path, day(f.use.built), f.trouble)
		case now.Sub(f.use.built) > oldAfter:
			all[f.path] = fmt.Sprintf("%s is of %s: networks have changed hands since; is the job that fetches a new one still running?", f.path, day(f.use.built))
		}
	}
	return all
}

func day(t time.Time) string { return t.UTC().Format(time.DateOnly) }

func (b *DB) databases() (list []*database) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for i := range b.files {
		if d := b.files[i].use; d != nil {
			list = append(list, d)
		}
	}
	return list
}

// Knows says what the databases know.
func (b *DB) Knows() (ases, countries bool) {
	for _, d := range b.databases() {
		ases, countries = ases || d.ases, countries || d.countries
	}
	return ases, countries
}

// Of returns what is known of the network of an address.
func (b *DB) Of(a netip.Addr) Network { return b.Reader().Of(a) }

// NetworksOf calls visit for each prefix of an AS, as the first database has them that knows the AS. It returns the name of the AS.
func (b *DB) NetworksOf(as uint32, visit func(netip.Prefix)) (name string) {
	for _, d := range b.databases() {
		found := false
		name = d.networksOf(as, func(p netip.Prefix) { found = true; visit(p) })
		if found {
			return name
		}
	}
	return ""
}

// A Reader answers many questions quickly, from the databases as they were when it was made. Only one goroutine may use it.
type Reader struct {
	parts []part
}

type part struct {
	of    *maxminddb.Reader
	known map[uintptr]Network // by record
}

// Reader returns a new Reader.
func (b *DB) Reader() *Reader {
	r := new(Reader)
	for _, d := range b.databases() {
		r.parts = append(r.parts, part{d.reader, map[uintptr]Network{}})
	}
	return r
}

// Of returns what is known of the network of an address.
func (r *Reader) Of(a netip.Addr) (n Network) {
	for _, p := range r.parts {
		found := p.of.Lookup(a)
		if !found.Found() {
			continue
		}
		of, known := p.known[found.Offset()]
		if !known {
			of, _ = decode(found) // readAll has found no fault
			p.known[found.Offset()] = of
		}
		n.fill(of)
	}
	return n
}
