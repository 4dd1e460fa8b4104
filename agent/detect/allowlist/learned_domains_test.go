package allowlist

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/logs/mtaconf"
)

func TestLearnedDomainsSurviveRestartAndExpire(t *testing.T) {
	f := newFixture(t,
		"example.org. MX 10 mx.example.org.",
		"mx.example.org. A 45.9.50.25",
		"pc.example.org. A 45.9.50.26",
	)
	locate := func() mtaconf.DiscoverOptions {
		return mtaconf.DiscoverOptions{Container: &mtaconf.Snapshot{}, NotFoundYet: true}
	}
	const want = "45.9.50.25/32 MX of example.org"

	mxs := NewOwnMXs(nil, locate, f.dns, f.state, func() {}, discard)
	mxs.Learn("Example.ORG", time.Now())
	mxs.Learn("pc.example.org", time.Now()) // it has no MX record
	mxs.Refresh(t.Context())
	checkRules(t, "after a delivery", mxs.Rules(), want)
	if answers := mxs.Answers(); len(answers) > 0 {
		t.Errorf("got the answers %v, so a learned domain can be direct", answers)
	}

	if _, ok := mxs.learned["pc.example.org"]; ok {
		t.Error("a domain without an MX record is kept")
	}

	f.restart()
	mxs = NewOwnMXs(nil, locate, f.dns, f.state, func() {}, discard)
	mxs.Refresh(t.Context())
	checkRules(t, "after a restart", mxs.Rules(), want)

	mxs.learned["example.org"] = time.Now().Add(-learnedDomainLifetime - time.Hour)
	mxs.Refresh(t.Context())
	checkRules(t, "without recent mail", mxs.Rules(), "")

	// A domain that a config has named is not kept after its removal.
	mxs.Learn("example.org", time.Now())
	for _, configured := range [][]string{{"example.org"}, nil} {
		mxs.Configure(configured)
		mxs.Refresh(t.Context())
	}
	checkRules(t, "after its removal from the config", mxs.Rules(), "")
}
