package geoip

import (
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/oschwald/maxminddb-golang/v2"

	"github.com/mxshield/mxshield/agent/lib/bounded"
)

// maxDatabaseSize is the size limit of a database file in bytes. The largest city databases are about 150 MB.
const maxDatabaseSize = 512 << 20

// database is a loaded MaxMind DB file. It is read into memory, because overwriting a memory-mapped file would crash
// the agent.
type database struct {
	reader                *maxminddb.Reader
	builtAt               time.Time
	hasASNs, hasCountries bool // whether the database contains AS numbers and country codes
}

func readDatabase(path string) (*database, error) {
	data, err := bounded.ReadFile(path, maxDatabaseSize)
	if err != nil {
		return nil, err
	}
	reader, err := maxminddb.OpenBytes(data)
	if err != nil {
		return nil, fmt.Errorf("not a complete MaxMind DB file: %w", err)
	}

	d := &database{reader: reader, builtAt: time.Unix(int64(reader.Metadata.BuildEpoch), 0)}
	if err := d.scanRecords(); err != nil {
		return nil, fmt.Errorf("the database is corrupt: %w", err)
	}
	if !d.hasASNs && !d.hasCountries {
		return nil, fmt.Errorf("database type %.40q contains neither AS numbers nor countries",
			reader.Metadata.DatabaseType)
	}
	return d, nil
}

// scanRecords checks that each record can be decoded, and sets hasASNs and hasCountries. The library's Verify is not
// used, because it also rejects intact databases that lack a description.
func (d *database) scanRecords() error {
	decoded := map[uintptr]bool{}

	// A valid search tree has one more leaf than it has inner nodes. Stop after that many leaves, because in a corrupt
	// tree countless paths may lead to the same leaf.
	leavesLeft := d.reader.Metadata.NodeCount + 1
	for result := range d.reader.Networks(maxminddb.IncludeNetworksWithoutData()) {
		if leavesLeft == 0 {
			return errors.New("the search tree has too many leaves")
		}
		leavesLeft--

		if err := result.Err(); err != nil {
			return err
		}
		if !result.Found() || decoded[result.Offset()] {
			continue
		}

		network, err := decodeNetwork(result)
		if err != nil {
			return err
		}
		decoded[result.Offset()] = true
		d.hasASNs = d.hasASNs || network.AS != 0
		d.hasCountries = d.hasCountries || network.Country != ""
	}
	return nil
}

func decodeNetwork(r maxminddb.Result) (Network, error) {
	var record any
	if err := r.Decode(&record); err != nil {
		return Network{}, err
	}
	m, _ := record.(map[string]any)
	return parseRecord(m), nil
}

// visitPrefixes calls visit for each prefix of an AS and returns the name of the AS.
func (d *database) visitPrefixes(as uint32, visit func(netip.Prefix)) (name string) {
	belongsToAS := map[uintptr]bool{} // by record offset; many networks share a record
	for result := range d.reader.Networks() {
		matches, seen := belongsToAS[result.Offset()]
		if !seen {
			network, _ := decodeNetwork(result) // every record was decoded when the database was loaded
			matches = network.AS == as
			if matches {
				name = network.Name
			}
			belongsToAS[result.Offset()] = matches
		}
		if matches {
			visit(result.Prefix())
		}
	}
	return name
}
