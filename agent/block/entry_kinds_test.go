package block

import "testing"

func TestOnlyDNSBLBlockWithReasonIsOfKnownClient(t *testing.T) {
	for name, tt := range map[string]struct {
		entry Entry
		want  bool
	}{
		"DNSBL block of a known client":    {Entry{Kind: Block, List: 7, Reason: "known on this node"}, true},
		"DNSBL block of an unknown client": {Entry{Kind: Block, List: 7}, false},
		"scored block with a reason":       {Entry{Kind: Block, Cause: Dictionary, Reason: "failed a trial"}, false},
		"manual block with a reason":       {Entry{Kind: Block, Cause: Manual, Reason: "ticket 12"}, false},
	} {
		wantEqual(t, name+": IsOfKnownClient", tt.entry.IsOfKnownClient(), tt.want)
	}
}
