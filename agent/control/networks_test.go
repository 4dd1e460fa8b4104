package control

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// fakeNetworkAgent is a fakeAgent that also implements NetworkAgent.
type fakeNetworkAgent struct{ fakeAgent }

func (c *fakeNetworkAgent) Groups(q block.Query, by, order string, limit int) (Groups, error) {
	c.calls = append(c.calls, fmt.Sprint("groups ", by, " ", order, " ", limit, " ", q.Cause))
	return Groups{}, nil
}

func (c *fakeNetworkAgent) Writers(_ context.Context, of NetworkSelector) (KnownSenders, error) {
	c.calls = append(c.calls, fmt.Sprint("writers ", of.Prefix, " ", of.AS))
	return KnownSenders{}, nil
}

func (c *fakeNetworkAgent) BlockAS(_ string, as uint32, d time.Duration, _ bool, _ string) (ASDone, error) {
	c.calls = append(c.calls, fmt.Sprint("as ", as, " ", d))
	return ASDone{}, nil
}

func TestHelpdeskCanQueryButNotBlockNetworks(t *testing.T) {
	a := new(fakeNetworkAgent)
	c := serveHelpdesk(t, a)
	get := func(path, query string) int {
		q, err := url.ParseQuery(query)
		if err != nil {
			t.Fatal(err)
		}
		var e *Error
		if errors.As(c.Get(t.Context(), path, q, new(any)), &e) {
			return e.Status
		}
		return http.StatusOK
	}
	for query, want := range map[string]int{"by=net&sort=drops&limit=3&cause=trap": 200, "by=town": 400, "by=net&sort=since": 400, "by=net&cause=x": 400} {
		if got := get("/v1/groups", query); got != want {
			t.Errorf("groups by %s: %d, want %d", query, got, want)
		}
	}
	for query, want := range map[string]int{"prefix=192.0.2.0/24": 200, "as=0": 400, "as=x": 400, "": 400} {
		if got := get("/v1/writers", query); got != want {
			t.Errorf("writers of %q: %d, want %d", query, got, want)
		}
	}
	if want := []string{"groups net drops 3 trap", "writers 192.0.2.0/24 0"}; !slices.Equal(a.calls, want) {
		t.Errorf("agent calls are %q, want %q", a.calls, want)
	}
	var e *Error
	if err := c.Post(t.Context(), "/v1/as", ASRequest{AS: 64496}, new(any)); !errors.As(err, &e) || e.Status != http.StatusForbidden || len(a.calls) != 2 {
		t.Errorf("the helpdesk was not forbidden to block an AS: %v", err)
	}
}
