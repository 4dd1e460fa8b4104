package geoip

import (
	"fmt"
	"net/netip"
	"os"
	"sync"
	"time"

	"github.com/oschwald/maxminddb-golang/v2"
)

// staleAfter is the age at which a database is reported as outdated. Vendors publish updates weekly or monthly.
const staleAfter = 60 * 24 * time.Hour

// DB looks up addresses in several GeoIP databases. Fields that one database lacks are taken from the next. It is safe
// for concurrent use.
type DB struct {
	mu    sync.Mutex
	files []dbFile
}

// dbFile tracks a database file on disk and its loaded contents.
type dbFile struct {
	path                 string
	lastAttemptedVersion fileVersion // version of the file at the last load attempt
	polledVersion        fileVersion // version of the file at the last poll
	loaded               *database   // last database that loaded successfully, or nil
	loadErr              error       // reason why the file on disk is not in use
}

// New returns a DB for the databases at paths. Call Refresh to load them.
func New(paths []string) *DB {
	db := &DB{files: make([]dbFile, len(paths))}
	for i, p := range paths {
		db.files[i].path = p
		db.files[i].polledVersion = statVersion(p)
	}
	return db
}

// Empty reports whether no database paths are configured.
func (db *DB) Empty() bool { return len(db.files) == 0 }

// Refresh loads the databases that have changed. A file that was modified since the last call may still be incomplete,
// so it is loaded by the next call. If a file cannot be loaded, its previous version stays in use.
func (db *DB) Refresh() {
	for i := range db.files {
		file := &db.files[i] // no lock needed: only Refresh writes the file versions
		version := statVersion(file.path)
		settled := version == file.polledVersion
		file.polledVersion = version

		isMissing := version == fileVersion{} // it is attempted each time, so that loadErr says why
		wasAttempted := version == file.lastAttemptedVersion && !isMissing
		if !settled || wasAttempted {
			continue
		}

		loaded, err := readDatabase(file.path)
		file.lastAttemptedVersion = version

		db.mu.Lock()
		file.loadErr = err
		if err == nil {
			file.loaded = loaded
		}
		db.mu.Unlock()
	}
}

// fileVersion holds the attributes that are used to detect a changed file.
type fileVersion struct {
	modTime time.Time
	size    int64
}

// statVersion returns the version of a file, or the zero value if the file is not accessible.
func statVersion(path string) (version fileVersion) {
	if info, err := os.Stat(path); err == nil {
		version = fileVersion{info.ModTime(), info.Size()}
	}
	return version
}

// Problems returns a description of each unusable or outdated database, indexed by path.
func (db *DB) Problems(now time.Time) map[string]string {
	db.mu.Lock()
	defer db.mu.Unlock()

	problems := map[string]string{}
	for i := range db.files {
		switch f := &db.files[i]; {
		case f.loadErr == nil && f.loaded == nil: // not loaded yet
		case f.loadErr != nil && f.loaded == nil:
			problems[f.path] = fmt.Sprintf("cannot load GeoIP database %s: %v", f.path, f.loadErr)
		case f.loadErr != nil:
			problems[f.path] = fmt.Sprintf("cannot load GeoIP database %s, so the version built on %s stays in use: %v",
				f.path, formatDate(f.loaded.builtAt), f.loadErr)
		case now.Sub(f.loaded.builtAt) > staleAfter:
			problems[f.path] = fmt.Sprintf("%s is out of date (built on %s), so its data may be wrong; "+
				"check the job that updates it", f.path, formatDate(f.loaded.builtAt))
		}
	}
	return problems
}

func formatDate(t time.Time) string { return t.UTC().Format(time.DateOnly) }

// databases returns the databases that are loaded, in the configured order.
func (db *DB) databases() (list []*database) {
	db.mu.Lock()
	defer db.mu.Unlock()
	for i := range db.files {
		if d := db.files[i].loaded; d != nil {
			list = append(list, d)
		}
	}
	return list
}

// Coverage reports whether the loaded databases contain AS numbers and countries.
func (db *DB) Coverage() (ases, countries bool) {
	for _, d := range db.databases() {
		ases = ases || d.hasASNs
		countries = countries || d.hasCountries
	}
	return ases, countries
}

// Lookup returns the AS and country of an address, as far as they are known.
func (db *DB) Lookup(a netip.Addr) Network { return db.Reader().Lookup(a) }

// VisitPrefixes calls visit for each prefix of an AS, using the first database that contains the AS. It returns the
// name of the AS.
func (db *DB) VisitPrefixes(as uint32, visit func(netip.Prefix)) (name string) {
	for _, d := range db.databases() {
		found := false
		name = d.visitPrefixes(as, func(p netip.Prefix) {
			found = true
			visit(p)
		})
		if found {
			return name
		}
	}
	return ""
}

// A Reader speeds up bulk lookups by caching decoded records. It uses the databases that were loaded when it was
// created, and is not safe for concurrent use.
type Reader struct {
	readers []cachingReader
}

// A cachingReader reads one database. Many networks share a record, which it decodes only once.
type cachingReader struct {
	reader  *maxminddb.Reader
	decoded map[uintptr]Network // decoded records, indexed by offset
}

// Reader returns a new Reader.
func (db *DB) Reader() *Reader {
	r := new(Reader)
	for _, d := range db.databases() {
		r.readers = append(r.readers, cachingReader{d.reader, map[uintptr]Network{}})
	}
	return r
}

// Lookup returns the AS and country of an address, as far as they are known.
func (r *Reader) Lookup(a netip.Addr) (merged Network) {
	for _, cached := range r.readers {
		result := cached.reader.Lookup(a)
		if !result.Found() {
			continue
		}

		network, isCached := cached.decoded[result.Offset()]
		if !isCached {
			network, _ = decodeNetwork(result) // every record was decoded when the database was loaded
			cached.decoded[result.Offset()] = network
		}
		merged.fillMissing(network)
	}
	return merged
}
