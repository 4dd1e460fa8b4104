package modeltest

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

const memoryDays = 90

// TestOldAgentDecidesLikeYoungOne runs a random history twice. The old agents see all of it, and their tables are small
// enough to fill. The young ones see only the operator's commands and the last 90 days. Each client is then probed, and
// must get the same decisions from both.
//
// These differences must stay, so the comparison allows for them:
//
//   - Hashes collide, and a client's names are cleared on days that depend on its first event. The number of offences
//     before a block may therefore differ by a fifth, or by five.
//   - A full set forgets unused names early. Clients therefore repeat a name either daily or after a month.
//   - The blocks of a persistent attacker begin on other days, so attackers pause for the last week.
//   - Trials keep their terms for a month, because a peer may have supplied them. Attackers begin that much earlier.
//   - A client's numbers of messages, logins and blocks keep counting while it keeps having them.
func TestOldAgentDecidesLikeYoungOne(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	keepStateInMemory(t)

	numSeeds, days := 1, 140
	if testenv.Long.IsMet() {
		numSeeds, days = 4, 730
	}
	firstSeed := seeds.ForTest(t)
	for i := range uint64(numSeeds) {
		h := history{seed: firstSeed + i, days: days}
		t.Run(fmt.Sprint("seed=", h.seed), func(t *testing.T) {
			old := h.run(t, 0)
			young := h.run(t, days-memoryDays)
			for _, name := range slices.Sorted(maps.Keys(young)) {
				if !old[name].resembles(young[name]) {
					t.Errorf("%s: the old agent has %+v, want about %+v", name, old[name], young[name])
				}
			}
		})
	}
}

// A history is what happens at a site.
type history struct {
	seed uint64
	days int
}

// A site is a world that goes through a history.
type site struct {
	*world
	history
	regulars []regular
	today    int
	rand     *rand.Rand // the same for old and young agents on the same day
}

// A regular is an address that stays in use, but changes its role before the young agents begin to see it.
type regular struct {
	addr          netip.Addr
	node          int
	before, after role
	changeDay     int
}

// run returns the results of the probes, by name, for agents that read the logs from firstDay on.
func (h history) run(t *testing.T, firstDay int) (results map[string]probeResult) {
	cryptotest.SetGlobalRandom(t, h.seed)
	synctest.Test(t, func(t *testing.T) {
		s := h.newSite(t, firstDay == 0)
		var settledSize int
		for s.today = range h.days {
			tomorrow := time.Now().Add(day)
			s.rand = rand.New(rand.NewPCG(h.seed, uint64(s.today)))
			s.names = s.today * 10_000

			s.operate()
			if s.today >= firstDay {
				s.logTraffic()
			}
			s.doHousekeeping()
			if s.today < h.days-1 {
				s.sleep(time.Until(tomorrow))
			}

			const settledDays = 400 // the audit trail is kept for a year
			if s.today == firstDay+settledDays {
				settledSize = s.stateSize()
			}
		}

		if size := s.stateSize(); settledSize > 0 && size > settledSize*5/4 {
			t.Errorf("the state has grown to %d bytes, want it to stay near %d", size, settledSize)
		}
		results = s.probeAll()
	})
	return results
}

func (h history) newSite(t *testing.T, hasSmallTables bool) *site {
	// The history crosses the end of signed 32-bit Unix time.
	r := rand.New(rand.NewPCG(h.seed, 1<<32))
	time.Sleep(time.Until(time.Date(2037, 11, r.IntN(60), r.IntN(8), 0, 0, 0, time.UTC)))

	setup := *scenarios[0]
	if hasSmallTables {
		setup.tuneScores = func(c *score.Config) {
			c.MaxSources = 2048
			c.MaxNames = 8192
		}
	}
	s := &site{world: newWorld(t, &setup, twoNodes), history: h}

	for _, before := range roles {
		for _, after := range roles {
			changeDay := h.days - memoryDays - r.IntN(5)
			if after.isAttacker {
				changeDay -= 30
			}
			s.regulars = append(s.regulars, regular{
				addr:      ownNetwork(len(s.regulars), r.IntN(2) == 0),
				node:      r.IntN(2),
				before:    before,
				after:     after,
				changeDay: changeDay,
			})
		}
	}
	return s
}

// ownNetwork returns an address that shares no /24 or /48 with those for other values of i.
func ownNetwork(i int, is6 bool) netip.Addr {
	if is6 {
		return netip.MustParseAddr(fmt.Sprintf("2001:db8:%x::1", 0x100+i))
	}
	return netip.MustParseAddr(fmt.Sprintf("198.18.%d.1", i))
}

// managedClients are the addresses of the operator's commands.
var managedClients = addrs("203.0.113.1", "203.0.113.2", "203.0.113.3", "2001:db8:2::1", "2001:db8:3::1")

// operate does the operator's work of a day.
func (s *site) operate() {
	n := s.nodes[s.rand.IntN(2)]
	command := step{
		prefix:   sourceOf(managedClients[s.rand.IntN(len(managedClients))]),
		duration: time.Duration(s.rand.IntN(3)) * 20 * day,
	}

	switch s.rand.IntN(20) {
	case 0, 1:
		n.start()
	case 2, 3:
		must(s.t, n.block(command))
	case 4:
		must(s.t, n.allow(command))
	case 5:
		must(s.t, n.unblock(step{prefix: command.prefix, duration: time.Hour}))
	case 6:
		if n == s.nodes[1] && s.today < s.days-memoryDays/2 {
			n.replace(fmt.Sprint("mx-day", s.today))
		}
	}
}

// replace starts a new installation in place of the node.
func (n *node) replace(name string) {
	n.DNSAllowlist.Stop()
	must(n.world.t, n.State.Close())

	n.Agent = nil
	n.model.name = name
	n.dir = n.world.t.TempDir()
	n.filter = filter{}
	n.start()
}

// logTraffic lets all clients do the work of a day.
func (s *site) logTraffic() {
	for _, n := range s.nodes {
		s.logBackground(n)
	}

	for range visitsPerDay {
		for _, c := range s.regulars {
			role := c.before
			if s.today >= c.changeDay {
				role = c.after
			}
			if !role.isAttacker || s.today < s.days-8 {
				role.visit(s, s.nodes[c.node], c.addr)
			}
		}
		s.replicate()
		s.sleep(6 * time.Hour)
	}
}

// doHousekeeping does the work of the daemon's tasks. Running them all day would take too long.
func (s *site) doHousekeeping() {
	s.replicate()
	for _, n := range s.nodes {
		for range 16 { // each tick sweeps a part of the logins
			n.Logins.Tick(time.Now())
		}
		n.Flush()
		n.Commit(s.t)
		n.State.PurgeIfDue(s.t.Context(), time.Now())
	}
}

// stateSize returns the bytes that the first node stores. That node is never replaced. The size of its file would say
// little, because bbolt doubles that whenever it lacks a page.
func (s *site) stateSize() int {
	n := s.nodes[0]

	// The agent has locked its file, so open a copy.
	content, err := os.ReadFile(n.Config.StatePath)
	must(s.t, err)
	path := filepath.Join(s.t.TempDir(), "copy.db")
	must(s.t, os.WriteFile(path, content, 0o600))
	db, err := bolt.Open(path, 0o600, &bolt.Options{ReadOnly: true})
	must(s.t, err)
	defer db.Close()

	size := len(n.replica.State())
	must(s.t, db.View(func(tx *bolt.Tx) error {
		return tx.ForEach(func(name []byte, bucket *bolt.Bucket) error {
			stats := bucket.Stats()
			used := stats.LeafInuse + stats.InlineBucketInuse
			s.t.Logf("day %d: bucket %s has %d bytes", s.today, name, used)
			size += used
			return nil
		})
	}))
	return size
}
