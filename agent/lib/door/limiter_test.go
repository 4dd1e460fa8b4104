package door

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// namedClients acquires slots for named clients and records which of them were evicted.
type namedClients struct {
	*Limiter
	slotByName map[string]*Slot
	evicted    []string
}

func newNamedClients(n int) *namedClients {
	return &namedClients{New(n), map[string]*Slot{}, nil}
}

// connect acquires a slot for a client whose name has the form net/host#number.
func (c *namedClients) connect(name string) {
	host, _, _ := strings.Cut(name, "#")
	net, _, _ := strings.Cut(host, "/")
	c.slotByName[name] = c.Acquire(Client{Net: net, Host: host}, func() { c.evicted = append(c.evicted, name) })
	if c.slotByName[name] == nil {
		c.evicted = append(c.evicted, name)
	}
}

// Each case fills three slots and adds a fourth client. Clients are named NETWORK/HOST, or NETWORK/HOST#CONNECTION.
func TestEvictionOrder(t *testing.T) {
	for _, tt := range []struct {
		name        string
		connected   []string // oldest first
		requested   []string // clients that then send a request, in order, and wait for the response
		responded   []string // clients that then receive their response
		newClient   string
		wantEvicted string
	}{
		{
			name:        "the oldest connection has been idle longest",
			connected:   []string{"a/1", "b/1", "c/1"},
			newClient:   "d/1",
			wantEvicted: "a/1",
		},
		{
			name:        "a response resets the idle time",
			connected:   []string{"a/1", "b/1", "c/1"},
			requested:   []string{"a/1"},
			responded:   []string{"a/1"},
			newClient:   "d/1",
			wantEvicted: "b/1",
		},
		{
			name:        "a connection that awaits a response is kept",
			connected:   []string{"a/1", "b/1", "c/1"},
			requested:   []string{"a/1", "b/1"},
			newClient:   "d/1",
			wantEvicted: "c/1",
		},
		{
			name:        "one of the largest network",
			connected:   []string{"a/1", "b/1", "b/2"},
			newClient:   "c/1",
			wantEvicted: "b/1",
		},
		{
			name:        "the new one may make it the largest",
			connected:   []string{"a/1", "b/1", "c/1"},
			newClient:   "b/2",
			wantEvicted: "b/1",
		},
		{
			name:        "one of the largest host in it",
			connected:   []string{"b/1", "b/2#1", "b/2#2"},
			newClient:   "b/3",
			wantEvicted: "b/2#1",
		},
		{
			name:        "no host of a smaller network, however many connections it has",
			connected:   []string{"a/1#1", "b/1", "b/2"},
			newClient:   "b/3",
			wantEvicted: "b/1",
		},
		{
			name:        "a waiting connection is kept although its network is large",
			connected:   []string{"a/1", "b/1", "b/2"},
			requested:   []string{"b/1", "b/2"},
			newClient:   "c/1",
			wantEvicted: "a/1",
		},
		{
			name:        "if all are waiting, the new connection is evicted",
			connected:   []string{"a/1", "b/1", "c/1"},
			requested:   []string{"a/1", "b/1", "c/1"},
			newClient:   "d/1",
			wantEvicted: "d/1",
		},
		{
			name:        "if all are waiting, the largest network loses its newest",
			connected:   []string{"a/1", "a/2", "a/3"},
			requested:   []string{"a/3", "a/2", "a/1"},
			newClient:   "d/1",
			wantEvicted: "a/1",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			clients := newNamedClients(3)
			for _, name := range tt.connected {
				clients.connect(name)
			}
			for _, name := range tt.requested {
				clients.slotByName[name].MarkRequestReceived()
			}
			for _, name := range tt.responded {
				clients.slotByName[name].MarkResponded()
			}
			if len(clients.evicted) > 0 {
				t.Errorf("the setup evicted %v, want no eviction below the limit", clients.evicted)
			}

			clients.connect(tt.newClient)

			if !slices.Equal(clients.evicted, []string{tt.wantEvicted}) {
				t.Errorf("connecting %s evicted %v, want %s", tt.newClient, clients.evicted, tt.wantEvicted)
			}
		})
	}
}

// An attacker that uses many addresses of its networks evicts only its own connections.
func TestAttackerCannotEvictLegitimateClient(t *testing.T) {
	const slots = 32
	legitimate := netip.MustParseAddr("2001:db8:1::25")
	for what, addr := range map[string]func(i int) string{
		"one address":        func(int) string { return "198.51.100.7" },
		"a /24":              func(i int) string { return fmt.Sprintf("198.51.100.%d", i%256) },
		"a /24, 4in6":        func(i int) string { return fmt.Sprintf("::ffff:198.51.100.%d", i%256) },
		"a /64":              func(i int) string { return fmt.Sprintf("2001:db8:2::%x", i) },
		"a /48 full of /64s": func(i int) string { return fmt.Sprintf("2001:db8:2:%x::1", i%65536) },
		"eight /48s":         func(i int) string { return fmt.Sprintf("2001:db8:%x:%x::1", 2+i%8, i) },
	} {
		limiter := New(slots)
		attack := func() {
			for i := range 1000 {
				attacker := ClientAt(netip.MustParseAddr(addr(i)))
				limiter.Acquire(attacker, func() {})
			}
		}

		attack()
		evicted := false
		slot := limiter.Acquire(ClientAt(legitimate), func() { evicted = true })
		attack()

		if slot == nil {
			t.Errorf("%s: the legitimate client was denied a slot, want it admitted", what)
		}
		if evicted {
			t.Errorf("%s: the legitimate client was evicted, want it kept", what)
		}
		if n := limiter.InUse(); n != slots {
			t.Errorf("%s: %d slots in use, want %d", what, n, slots)
		}
	}
}

func TestReleaseLeavesNoState(t *testing.T) {
	const slots, connections = 10, 100
	clients := newNamedClients(slots)
	for i := range connections {
		network, host := i%7, i%13
		clients.connect(fmt.Sprintf("%d/%d#%d", network, host, i))
	}
	if want := connections - slots; len(clients.evicted) != want {
		t.Errorf("%d evictions, want %d", len(clients.evicted), want)
	}

	// A second release, and a response after the release, must have no effect.
	for _, slot := range clients.slotByName {
		if slot != nil {
			slot.Release()
			slot.Release()
			slot.MarkResponded()
		}
	}

	if len(clients.slots)+len(clients.slotsPerNet)+len(clients.slotsPerHost) != 0 {
		t.Errorf("state after releasing all slots = %v, %v, %v, want none",
			clients.slots, clients.slotsPerNet, clients.slotsPerHost)
	}
}

func TestClientAtGroupsAddressesByPrefix(t *testing.T) {
	for addr, want := range map[string]Client{
		"192.0.2.7":             {"192.0.2.0/24", "192.0.2.7/32"},
		"::ffff:192.0.2.7":      {"192.0.2.0/24", "192.0.2.7/32"},
		"2001:db8:1:2:3:4:5:6":  {"2001:db8:1::/48", "2001:db8:1:2::/64"},
		"fe80::1%eth0":          {"fe80::/48", "fe80::/64"},
		"::ffff:192.0.2.7%eth0": {"192.0.2.0/24", "192.0.2.7/32"},
	} {
		if got := ClientAt(netip.MustParseAddr(addr)); got != want {
			t.Errorf("ClientAt(%s) = %v, want %v", addr, got, want)
		}
	}

	if got, want := ClientAt(Addr(nil)), ClientAt(netip.Addr{}); got != want {
		t.Errorf("client for a nil endpoint = %v, want %v as for any invalid address", got, want)
	}
}
