package control

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// fakeNetworkAgent is a fakeAgent that also records the requests about networks.
type fakeNetworkAgent struct{ fakeAgent }

func (f *fakeNetworkAgent) Groups(q block.Query, by, order string, limit int) (Groups, error) {
	f.calls = append(f.calls, fmt.Sprint("groups ", by, " ", order, " ", limit, " ", q.Cause))
	return Groups{}, nil
}

func (f *fakeNetworkAgent) Writers(_ context.Context, of NetworkSelector) (KnownSenders, error) {
	f.calls = append(f.calls, fmt.Sprint("writers ", of.Prefix, " ", of.AS))
	return KnownSenders{}, nil
}

func (f *fakeNetworkAgent) BlockAS(_ string, as uint32, d time.Duration, _ bool, _ string) (ASDone, error) {
	f.calls = append(f.calls, fmt.Sprint("as ", as, " ", d))
	return ASDone{}, nil
}

func TestHelpdeskCanQueryButNotBlockNetworks(t *testing.T) {
	agent := new(fakeNetworkAgent)
	client := serveHelpdesk(t, agent)

	for target, wantCall := range map[string]string{
		"groups?by=net&sort=drops&limit=3&cause=trap": "groups net drops 3 trap",
		"writers?prefix=192.0.2.0/24":                 "writers 192.0.2.0/24 0",
	} {
		err := get(t, client, "/v1/"+target)
		wantAccepted(t, "GET "+target, &agent.fakeAgent, err, wantCall)
	}

	err := client.Post(t.Context(), "/v1/as", ASRequest{AS: 64496}, new(any))
	wantForbidden(t, "POST /v1/as", &agent.fakeAgent, err)
}

func TestInvalidNetworkQueriesAreRejected(t *testing.T) {
	agent := new(fakeNetworkAgent)
	client := serveHelpdesk(t, agent)

	for _, target := range []string{
		"groups?by=town",
		"groups?by=net&sort=since",
		"groups?by=net&cause=x",
		"writers?as=0",
		"writers?as=x",
		"writers",
	} {
		err := get(t, client, "/v1/"+target)
		wantBadRequest(t, "GET "+target, &agent.fakeAgent, err)
	}
}
