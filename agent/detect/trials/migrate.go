package trials

import (
	"encoding/binary"
	"fmt"
	"io"
	"net/netip"
	"time"
)

// This file converts the records of release 0.5.0, which counted trials and login names instead of points.

func legacyKey(n int) string { return fmt.Sprintf("trials/%02x", n) }

type legacyRecord struct {
	Addr [16]byte
	Bits uint8
	Past
	WasLifted                bool
	Blocks, Trials, NewNames uint8
	Until, Next              int64
}

// migrateShard converts the records of shard n, and reports whether it has any. They replace the restored records of
// the same clients, because both exist only after a rollback. The next Save writes the result and deletes the old key.
// Until that is committed, the state file is unchanged.
func (s *Schedule) migrateShard(n int, saved func(name string) []byte) (found bool, err error) {
	data := saved(legacyKey(n))
	if data == nil {
		return false, nil
	}

	s.obsoleteKeys = append(s.obsoleteKeys, legacyKey(n))
	return true, s.restoreShard(data, readLegacyRecord)
}

// readLegacyRecord converts one record. It keeps the time of the next trial. For an unknown client, each trial or each
// name, whichever are more, counts as one Budget.
func readLegacyRecord(in io.Reader) (netip.Prefix, record, error) {
	var stored legacyRecord
	err := binary.Read(in, binary.LittleEndian, &stored)

	r := record{
		Past:     stored.Past,
		until:    time.UnixMilli(stored.Until),
		trials:   int(stored.Trials),
		pauseEnd: time.UnixMilli(stored.Next),
	}
	if !r.isKnown() {
		r.pausePoints = Budget * float64(max(stored.Trials, stored.NewNames))
	}
	return storedPrefix(stored.Addr, stored.Bits), r, err
}
