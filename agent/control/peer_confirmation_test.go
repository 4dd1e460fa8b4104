package control

import "testing"

func TestConfirmationCountsPeers(t *testing.T) {
	for n, want := range map[int]string{1: "confirmed by 1 of 1 peer", 2: "confirmed by 2 of 2 peers"} {
		if got := (&Confirmation{Confirmed: n}).String(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
