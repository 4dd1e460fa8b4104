package allowance

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
)

// This file encodes the ledgers for the state file, and their updates for the peers. Both are sequences of structs in
// little endian, so a change of their fields needs new keys or a new protocol version. Encoding them cannot fail,
// because all fields have a fixed size. IPv4 addresses are mapped.

// A storedLedger is followed by the hashes of its recipients.
type storedLedger struct {
	Addr [16]byte
	Bits uint8
	Counts
	Recipients uint16
}

var errInvalidLedger = errors.New("invalid allowance record")

func shardKey(n int) string { return fmt.Sprintf("allowance/%02x", n) }

// Save calls put for each shard that has changed. A nil value means that the shard is empty.
func (t *Table) Save(put func(name string, value []byte)) {
	for n := range t.shards {
		s := &t.shards[n]
		if !s.isUnsaved {
			continue
		}

		var data []byte
		for client, l := range s.ledgers {
			stored := storedLedger{client.Addr().As16(), uint8(client.Bits()), l.Counts, uint16(len(l.recipients))}
			data, _ = binary.Append(data, binary.LittleEndian, stored)
			data, _ = binary.Append(data, binary.LittleEndian, l.recipients)
		}
		put(shardKey(n), data)
		s.isUnsaved = false
	}
}

// Restore loads the shards that Save wrote. If one is corrupt, it skips the rest of that one and returns an error.
func (t *Table) Restore(saved func(name string) []byte) (err error) {
	for n := range t.shards {
		shardErr := t.restoreShard(bytes.NewReader(saved(shardKey(n))))
		t.shards[n].isUnsaved = shardErr != nil
		err = cmp.Or(err, shardErr)
	}
	return err
}

func (t *Table) restoreShard(in *bytes.Reader) error {
	for in.Len() > 0 {
		var stored storedLedger
		headErr := binary.Read(in, binary.LittleEndian, &stored)
		l := &Ledger{Counts: stored.Counts, recipients: make([]uint32, stored.Recipients)}
		tailErr := binary.Read(in, binary.LittleEndian, l.recipients)

		client := netip.PrefixFrom(netip.AddrFrom16(stored.Addr).Unmap(), int(stored.Bits))
		isInRange := l.Left >= -1 && l.Left <= drainAllowance
		if headErr != nil || tailErr != nil || !client.IsValid() || !isInRange {
			return errInvalidLedger
		}
		t.shardOf(client).put(client, l)
	}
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
func EncodeReports(list []Report) []byte {
	message, _ := binary.Append(nil, binary.LittleEndian, list)
	return message
}

// DecodeReports returns the complete reports in a message, up to MaxReports.
func DecodeReports(message []byte) []Report {
	list := make([]Report, min(len(message)/binary.Size(Report{}), MaxReports))
	_, _ = binary.Decode(message, binary.LittleEndian, list) // the message is long enough
	return list
}
