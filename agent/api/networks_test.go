package api_test

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/maxmind/mmdbwriter"
	"github.com/maxmind/mmdbwriter/mmdbtype"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// withGeoIP returns an agent with a GeoIP database. Each network has the form "PREFIX AS COUNTRY".
func withGeoIP(t testing.TB, networks ...string) *agenttest.Agent {
	t.Helper()
	tree, err := mmdbwriter.New(mmdbwriter.Options{IncludeReservedNetworks: true})
	if err != nil {
		t.Fatal(err)
	}

	for _, line := range networks {
		var prefix, country string
		var as uint32
		if _, err := fmt.Sscan(line, &prefix, &as, &country); err != nil {
			t.Fatal(err)
		}
		_, network, err := net.ParseCIDR(prefix)
		if err != nil {
			t.Fatal(err)
		}

		record := mmdbtype.Map{
			"asn":          mmdbtype.Uint32(as),
			"as_name":      mmdbtype.String(fmt.Sprint("Net ", as)),
			"country_code": mmdbtype.String(country),
		}
		if err := tree.Insert(network, record); err != nil {
			t.Fatal(err)
		}
	}

	path := filepath.Join(t.TempDir(), "networks.mmdb")
	f, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := tree.WriteTo(f); err != nil {
		t.Fatal(err)
	}

	agent := agenttest.New(t, agenttest.Config(func(c *config.Config) { c.GeoIP = []string{path} }))
	agent.GeoIP.Refresh()
	return agent
}

// addresses returns the first n addresses that begin with prefix, such as "198.51.100.".
func addresses(prefix string, n int) (list []string) {
	for i := range n {
		list = append(list, fmt.Sprint(prefix, i+1))
	}
	return list
}

// mailFrom makes each source a known sender, by recording a message from it.
func mailFrom(agent *agenttest.Agent, sources ...string) {
	for _, a := range sources {
		agent.History.Senders.Observe(&maillog.Event{
			Source: netip.MustParseAddr(a),
			Kind:   maillog.Delivered,
			Time:   time.Now(),
			Count:  1,
		}, time.Now())
	}
}

// formatGroups returns the groups as one line, each in the form "NAME: BLOCKS, SENDERS known".
func formatGroups(g control.Groups) string {
	var all []string
	for _, group := range g.Groups {
		name := group.Country
		switch g.By {
		case "net":
			name = group.Network.String()
		case "as":
			name = fmt.Sprint(group.AS)
		case "cause":
			name = group.Cause.String()
		}
		if group.Rest {
			name += " (rest)"
		}
		all = append(all, fmt.Sprintf("%s: %d, %d known", name, group.Blocks, group.Known))
	}
	return strings.Join(all, "; ")
}

func TestGroupingByASOrCountryRequiresGeoIP(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	for _, by := range []string{"as", "country"} {
		_, err := agent.Server.Groups(block.Query{}, by, "", 0)
		what := "Groups by " + by
		wantContains(t, what+": hint", apiError(t, what, err).Hint, "geoip:")
	}
}

func TestBlockGroupsCountBlocksAndKnownSenders(t *testing.T) {
	t.Parallel()
	agent := withGeoIP(t, "198.51.100.0/24 64496 DE", "198.18.0.0/15 64497 FR", "2001:db8::/32 64497 FR")
	why, err := agent.Server.Why(netip.MustParsePrefix("198.18.1.1/32"))
	if err != nil {
		t.Fatalf("Why: %v", err)
	}
	wantEqual(t, "owner", why.Owner.Words(), "AS64497 Net 64497, FR")

	// A /24 is full of attackers.
	blockAll(t, agent, block.Dictionary, addresses("198.51.100.", 12)...)
	// An ISP has a few infected hosts.
	blockAll(t, agent, block.AuthBrute, "198.18.1.1", "198.18.2.1", "198.18.3.1", "198.18.3.2")
	// One customer of that ISP has many.
	blockAll(t, agent, block.Dictionary, addresses("198.18.9.", 8)...)
	// These sources are isolated.
	blockAll(t, agent, block.Dictionary, "203.0.113.7", "2001:db8:1:1::/64", "2001:db8:1:2::/64")
	// This block is wider than a /24 group.
	blockAll(t, agent, block.Manual, "192.0.0.0/20")
	// The last of these senders is in no group.
	mailFrom(agent, "198.51.100.1", "198.51.100.200", "198.18.2.2", "192.0.2.1", "2001:db8:1::1", "9.9.9.9")

	for _, tt := range []struct {
		by, order, want string
		q               block.Query
		limit           int
	}{
		{
			by: "net",
			want: "198.51.100.0/24: 12, 2 known; 198.18.9.0/24: 8, 0 known; 198.18.0.0/16 (rest): 4, 1 known; " +
				"2001:db8:1::/48: 2, 1 known; 192.0.0.0/20: 1, 1 known; 203.0.113.0/24: 1, 0 known",
		},
		{by: "net", limit: 1, order: "senders", want: "198.51.100.0/24: 12, 2 known"},
		{by: "net", q: block.Query{Cause: block.AuthBrute}, want: "198.18.0.0/16: 4, 1 known"},
		{
			by:   "net",
			q:    block.Query{Within: netip.MustParsePrefix("198.51.100.0/30")},
			want: "198.51.100.0/24: 3, 2 known",
		},
		// The sources that the database does not know form a group without a name.
		{by: "as", want: "64497: 14, 2 known; 64496: 12, 2 known; 0: 2, 2 known"},
		{by: "country", want: "FR: 14, 2 known; DE: 12, 2 known; : 2, 2 known"},
		{by: "cause", want: "dictionary: 23, 1 known; auth_brute: 4, 0 known; manual: 1, 1 known"},
	} {
		groups, err := agent.Server.Groups(tt.q, tt.by, tt.order, tt.limit)
		if err != nil {
			t.Fatalf("Groups by %s: %v", tt.by, err)
		}
		if got := formatGroups(groups); got != tt.want {
			t.Errorf("Groups by %s of %+v:\n got %s\nwant %s", tt.by, tt.q, got, tt.want)
		}
	}
}

// One command blocks an AS and one unblocks it. Known senders in it are not blocked.
func TestBlockASExemptsKnownSenders(t *testing.T) {
	t.Parallel()
	agent := withGeoIP(t, "198.51.100.0/24 64496 DE", "203.0.113.0/24 64496 DE", "32.0.0.0/8 64498 US")
	const sender = "198.51.100.1"
	agent.ScoreDeliveries(sender, 10, time.Now())

	done, err := agent.Server.BlockAS("ann", 64496, time.Hour, temporary, "spam run")
	if err != nil {
		t.Fatalf("BlockAS: %v", err)
	}
	wantEqual(t, "feed name", done.Feed.Name, "as64496")
	wantEqual(t, "number of prefixes", done.Feed.Prefixes, 2)
	wantEqual(t, "AS name", done.Name, "Net 64496")
	wantDropped(t, "after BlockAS", agent, "203.0.113.9", "198.51.100.2")
	wantPassed(t, "after BlockAS", agent, "192.0.2.9", sender)

	if err := agent.Server.RemoveFeed("ann", done.Feed.Name); err != nil {
		t.Fatalf("RemoveFeed: %v", err)
	}
	wantPassed(t, "after RemoveFeed", agent, "203.0.113.9")

	// The first AS has a prefix that is too wide, and the second does not exist.
	for as, want := range map[uint32]string{64498: "cannot block all of", 64499: "no networks found for AS64499"} {
		_, err := agent.Server.BlockAS("ann", as, time.Hour, temporary, "")
		what := fmt.Sprintf("BlockAS(%d)", as)
		wantContains(t, what, apiError(t, what, err).Text, want)
	}
}
