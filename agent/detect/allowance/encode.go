package allowance

import (
	"cmp"
	"encoding/binary"
	"errors"
	"net/netip"
)

// This file encodes the ledgers for the state file, and their updates for the peers. Both are sequences of structs in
// little endian, so a change of their fields needs new keys or a new protocol version. Encoding them cannot fail,
// because all fields have a fixed size. IPv4 addresses are mapped.

// KeyPrefix begins the keys of the state file. It is followed by siteKey or by a client, whose value has its Counts,
// the hashes of its recipients, and its SiteAtMiss. The number of hashes is not stored, so a SiteAtMiss must be shorter
// than a hash. It may be missing.
const KeyPrefix = "allowance/"

const siteKey = "site"

var errInvalidLedger = errors.New("invalid allowance record")

func encode(values ...any) (data []byte) {
	for _, v := range values {
		data, _ = binary.Append(data, binary.LittleEndian, v)
	}
	return data
}

// Save calls put for each ledger that has changed. A nil value means that it is deleted.
func (t *Table) Save(put func(name string, value []byte)) {
	for client := range t.unsaved {
		switch l := t.shardOf(client)[client]; {
		case l == nil:
			put(KeyPrefix+client.String(), nil)
		case l.isStored || l.isWorthSaving():
			put(KeyPrefix+client.String(), encode(&l.Counts, l.recipients, l.Site))
			l.isStored = true
		}
	}
	t.unsaved = map[netip.Prefix]bool{}

	if t.isSiteUnsaved {
		put(KeyPrefix+siteKey, encode(&t.site))
		t.isSiteUnsaved = false
	}

	for _, key := range t.obsoleteKeys {
		put(KeyPrefix+key, nil)
	}
	t.obsoleteKeys = nil
}

// ForceSave makes the next Save also write the ledgers that are not worth saving at other times.
func (t *Table) ForceSave() {
	for client, l := range t.All() {
		if !l.isStored {
			l.isStored = true
			t.unsaved[client] = true
		}
	}
}

// isWorthSaving reports whether a crash must not lose the ledger. A botnet causes many that have only one batch of
// misses, or a few from a peer.
func (c *Counts) isWorthSaving() bool {
	const maxBatch = 100
	hasMailAndMissHere := c.Hits > 0 && c.LastMiss.At != 0
	return hasMailAndMissHere || c.IsMailServer() || c.FirewalledUntil != 0 || c.misses()+c.Hits > maxBatch
}

// Restore loads the values that Save wrote, by their keys without KeyPrefix. It skips those that are corrupt, and then
// returns an error.
func (t *Table) Restore(saved map[string][]byte) (err error) {
	for key, data := range saved {
		if client, parseErr := netip.ParsePrefix(key); parseErr == nil {
			err = cmp.Or(err, t.restoreLedger(client, data))
		}
	}

	if data := saved[siteKey]; data != nil {
		_, siteErr := binary.Decode(data, binary.LittleEndian, &t.site)
		err = cmp.Or(err, siteErr)
	}
	return cmp.Or(err, t.migrate(saved))
}

func (t *Table) restoreLedger(client netip.Prefix, data []byte) error {
	l := &Ledger{isStored: true}
	n, err := binary.Decode(data, binary.LittleEndian, &l.Counts)
	isInRange := min(l.Used, l.UsedOfMedium, l.Backlog, l.Hits, l.Greylisted, l.Guesses, l.Bounces, l.Repeats) >= 0
	if err != nil || !isInRange { // NaN is not in range either
		t.unsaved[client] = true
		return errInvalidLedger
	}

	l.recipients = make([]uint32, len(data[n:])/4)
	size, _ := binary.Decode(data[n:], binary.LittleEndian, l.recipients) // the data is long enough
	_, _ = binary.Decode(data[n+size:], binary.LittleEndian, &l.Site)     // it may be missing
	t.shardOf(client)[client] = l
	return nil
}

// A Report is an Update with an address of its client.
type Report struct {
	Addr [16]byte
	Update
}

// MaxReports limits the reports in one message.
const MaxReports = 2000

// EncodeReports returns the message for a list of reports.
func EncodeReports(list []Report) []byte { return encode(list) }

// DecodeReports returns the complete reports in a message, up to MaxReports.
func DecodeReports(message []byte) []Report {
	list := make([]Report, min(len(message)/binary.Size(Report{}), MaxReports))
	_, _ = binary.Decode(message, binary.LittleEndian, list) // the message is long enough
	return list
}
