package allowlist

import (
	"testing"

	"github.com/mxshield/mxshield/agent/logs/mtaconf"
)

func TestOwnMXsKeepAddressesUntilContainerStarts(t *testing.T) {
	f := newFixture(t, "postfix.example. A 45.9.50.25", "configured.example. A 45.9.50.26")
	const (
		ofPostfix = "45.9.50.25/32 MX of postfix.example"
		ofBoth    = ofPostfix + "; 45.9.50.26/32 MX of configured.example"
	)
	configured := []string{"configured.example"}
	postfix := &mtaconf.Snapshot{Params: map[string]string{"mydestination": "postfix.example"}}

	// The agent restarts before each step.
	for _, step := range []struct {
		name       string
		mta        mtaconf.DiscoverOptions
		configured []string
		want       string
	}{
		{"the container runs", mtaconf.DiscoverOptions{Container: postfix}, configured, ofBoth},
		{"it has not started", mtaconf.DiscoverOptions{NotFoundYet: true}, configured, ofBoth},
		{"a domain was removed from the config", mtaconf.DiscoverOptions{NotFoundYet: true}, nil, ofPostfix},
		{"the container has still not started", mtaconf.DiscoverOptions{NotFoundYet: true}, nil, ofPostfix},
		{"it runs another mail server", mtaconf.DiscoverOptions{Container: &mtaconf.Snapshot{}}, nil, ""},
	} {
		f.restart()
		locate := func() mtaconf.DiscoverOptions { return step.mta }
		mxs := NewOwnMXs(step.configured, locate, f.dns, f.state, func() {}, discard)

		mxs.Refresh(t.Context())
		checkRules(t, step.name, mxs.Rules(), step.want)
	}
}
