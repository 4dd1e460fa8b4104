package trials

import (
	"encoding/hex"
	"maps"
	"testing"
	"time"
)

// legacyShard returns a shard of release 0.5.0 with one record.
func legacyShard(t *testing.T) []byte {
	t.Helper()
	shard, err := hex.DecodeString("01" + // version
		"00000000000000000000ffff64000001" + "20" + // 100.0.0.1/32
		"0000" + "00" + // no past, and never lifted
		"010200" + // one block, two trials and no names
		"007adebd9c010000" + // blocked until three days after t0
		"800e7eaf9c010000") // next trial five hours after t0
	if err != nil {
		t.Fatal(err)
	}
	return shard
}

func TestLegacyShardIsConverted(t *testing.T) {
	client := clientNumber(1)
	b := &Block{Client: client, Prefix: client, Since: t0, Until: t0.AddDate(0, 0, 3)}
	next := t0.Add(5 * time.Hour)
	key := legacyKey(shardOf(client))

	// The file also has an earlier record of the client in the current format, as after a rollback.
	earlier := New(1)
	earlier.records.put(client, record{until: b.Until, trials: 1})
	saved := save(earlier)
	saved[key] = legacyShard(t)

	start := func(when string) *Schedule {
		s := New(1)
		if err := s.Restore(func(name string) []byte { return saved[name] }); err != nil {
			t.Fatalf("%s: Restore: %v", when, err)
		}
		if got := s.Status(b, Past{}, t0); got.Trials != 2 || !got.Next.Equal(next) {
			t.Errorf("%s: the status is %+v, want 2 trials and the next at %v", when, got, next)
		}
		return s
	}

	save(start("at the first start"))

	s := start("after the first save was lost")
	maps.Copy(saved, save(s))
	if saved[key] != nil {
		t.Errorf("after Save, %s is still stored, want it deleted", key)
	}
	if again := save(s); len(again) != 0 {
		t.Errorf("a second Save writes %d keys, want none", len(again))
	}

	if again := save(start("after the first save")); len(again) != 0 {
		t.Errorf("the start after the conversion writes %d keys, want none", len(again))
	}
}

func TestLegacyTrialsLengthenPauseOfUnknownClient(t *testing.T) {
	c := clientAfter(t, unknown, basePause)
	old := legacyRecord{Addr: c.block.Client.Addr().As16(), Bits: 32, Trials: 2, Until: c.block.Until.UnixMilli()}
	c.state[legacyKey(shardOf(c.block.Client))] = appendStored(nil, old)
	c.restart()

	c.connect(smtp)
	c.offend(guess())
	check(t, "pause after the third trial", c.pause(), pauseFor(3*Budget))
}
