package score

import (
	"testing"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func TestEarlyQueueIDCostsNetworkFullPoints(t *testing.T) {
	for name, tt := range map[string]struct{ hosts, differentNames, wantBlocks int }{
		"a botnet guesses":                {18, 1000, 1},
		"a pool retries three recipients": {60, 3, 0},
	} {
		srv := newServerWithOtherSenders()
		tries := 0
		for _, a := range firstN(tt.hosts, hostIn24) {
			for range 3 {
				tries++
				user := nameHash(5000 + tries%tt.differentNames)
				guess := maillog.Event{Kind: maillog.UnknownRecipient, Source: a, User: user}
				guess.AfterAcceptedRecipient = true
				srv.observe(guess)
				srv.observe(maillog.Event{Kind: maillog.Disconnect, Source: a, WithoutValidRecipient: 1})
			}
		}
		srv.wantBlocks(t, name, tt.wantBlocks)
	}
}
