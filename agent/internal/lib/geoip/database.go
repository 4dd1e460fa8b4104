package geoip

import (
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"syscall"
	"time"

	"github.com/oschwald/maxminddb-golang/v2"
)

// maxSize bounds a database, in bytes. The largest of cities have 150 MB.
const maxSize = 512 << 20

// database is a file that was read. It stays whole in memory: a file that is mapped, and is then written over, would end the agent.
type database struct {
	reader          *maxminddb.Reader
	built           time.Time
	ases, countries bool // what it knows
}

func readDatabase(path string) (*database, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0) // a pipe would keep us waiting for a writer
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	switch {
	case err != nil:
		return nil, err
	case !info.Mode().IsRegular():
		return nil, errors.New("it is no file")
	case info.Size() > maxSize:
		return nil, fmt.Errorf("it has %d MB, and %d are the most", info.Size()>>20, maxSize>>20)
	}
	b := make([]byte, info.Size())
	if _, err := io.ReadFull(f, b); err != nil {
		return nil, fmt.Errorf("it became shorter while it was read: %w", err)
	}
	r, err := maxminddb.OpenBytes(b)
	if err != nil {
		return nil, fmt.Errorf("it is no whole database in MaxMind's format: %w", err)
	}
	d := &database{reader: r, built: time.Unix(int64(r.Metadata.BuildEpoch), 0)}
	if err := d.readAll(); err != nil {
		return nil, fmt.Errorf("it is damaged: %w", err)
	}
	if !d.ases && !d.countries {
		return nil, fmt.Errorf("a database of type %.40q has neither AS numbers nor countries", r.Metadata.DatabaseType)
	}
	return d, nil
}

// readAll reads each record once, and notes what they tell. The library's own Verify also refuses whole databases whose makers left out a
// description.
func (d *database) readAll() error {
	read := map[uintptr]bool{}
	left := d.reader.Metadata.NodeCount + 1 // a tree has one leaf more than nodes; in a damaged one countless ways may lead to a leaf
	for r := range d.reader.Networks(maxminddb.IncludeNetworksWithoutData()) {
		if left == 0 {
			return errors.New("its tree has more leaves than it can have")
		}
		left--
		if r.Err() == nil && !r.Found() {
			continue
		}
		if r.Err() == nil && read[r.Offset()] {
			continue
		}
		n, err := decode(r)
		if err != nil {
			return err
		}
		read[r.Offset()] = true
		d.ases, d.countries = d.ases || n.AS != 0, d.countries || n.Country != ""
	}
	return nil
}

func decode(r maxminddb.Result) (Network, error) {
	var record any
	if err := r.Decode(&record); err != nil {
		return Network{}, err
	}
	m, _ := record.(map[string]any)
	return networkOf(m), nil
}

// networksOf calls visit for the prefixes of an AS.
func (d *database) networksOf(as uint32, visit func(netip.Prefix)) (name string) {
	known := map[uintptr]bool{} // by record: many networks share one
	for r := range d.reader.Networks() {
		yes, seen := known[r.Offset()]
		if !seen {
			n, _ := decode(r) // readAll has found no fault
			if yes = n.AS == as; yes {
				name = n.Name
			}
			known[r.Offset()] = yes
		}
		if yes {
			visit(r.Prefix())
		}
	}
	return name
}
