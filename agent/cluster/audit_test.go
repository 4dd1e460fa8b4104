package cluster_test

import (
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/cluster"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

// auditTrail returns the manual changes that a node lists.
func auditTrail(n *agenttest.Node) []control.Audit {
	var trail control.AuditTrail
	n.Get("/v1/audit", url.Values{"limit": {"0"}}, &trail)
	return trail.Records
}

func TestEveryNodeListsChangesWithAuthorAndTime(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()

	const bulkSize = 5 * cluster.MaxRemoteAudits
	var orders strings.Builder
	for i := range bulkSize {
		fmt.Fprintf(&orders, `{"kind":"block","prefix":"198.19.%d.%d/32","reason":"bulk"}`, i/250, i%250+1)
	}
	body := strings.NewReader(orders.String())
	err := mx1.Client().Send(t.Context(), http.MethodPost, "/v1/orders", nil, body, new(control.OrderSummary))
	if err != nil {
		t.Fatal(err)
	}

	var done control.Done
	mx1.Post("/v1/unblock", control.UnblockRequest{Prefixes: []string{"198.18.2.2"}, Ticket: "7"}, &done)
	mx1.Post("/v1/allow", control.BlockRequest{Prefix: "domain:partner.test", Reason: "invoices"}, &done)
	mx1.Post("/v1/accounts/lock", control.LockRequest{Login: "berta@example.org", Force: true}, &done)

	joinedAt := time.Now()
	mx3 := c.Add(defaultConfig)

	wantCounts := map[string]int{
		"block bulk":                          bulkSize,
		"unblock ticket 7":                    1,
		"allow domain:partner.test: invoices": 1,
		"lock account berta@example.org":      1,
	}
	for _, n := range []*agenttest.Node{mx2, mx3} {
		n.Await("all changes are listed", func() bool { return len(auditTrail(n)) >= bulkSize+3 })

		counts := map[string]int{}
		for _, record := range auditTrail(n) {
			counts[record.Action+" "+record.Detail]++
			hasAuthor := strings.Contains(record.Author, "uid") || record.Action == "lock account"
			if record.Who != "node "+mx1.Name || !hasAuthor || record.Time.After(joinedAt) {
				t.Fatalf("%s lists %+v, want a user on %s before %v", n.Name, record, mx1.Name, joinedAt)
			}
		}
		if !maps.Equal(counts, wantCounts) {
			t.Errorf("%s lists %v, want %v", n.Name, counts, wantCounts)
		}
	}
}
