package control

import "testing"

func TestConfirmationCountsPeers(t *testing.T) {
	for n, want := range map[int]string{1: "confirmed by 1 of 1 peer", 2: "confirmed by 2 of 2 peers"} {
		confirmation := Confirmation{Confirmed: n}
		if got := confirmation.String(); got != want {
			t.Errorf("String with %d confirmations = %q, want %q", n, got, want)
		}
	}
}

func TestOrderSummaryKeepsWarningOfEarlierBatch(t *testing.T) {
	summary := OrderSummary{Cluster: &Confirmation{Confirmed: 2, Nodes: []NodeChange{{MayDrop: true}, {}}}}
	summary.Add(&OrderSummary{Cluster: &Confirmation{Confirmed: 1, Nodes: []NodeChange{{}, {}}}})
	if !summary.Cluster.MayDrop() {
		t.Error("MayDrop = false after a batch without a warning, want true")
	}
}
