package web

import (
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"
)

func TestUnblockFormNamesManualBlocksInsideNetwork(t *testing.T) {
	const notice = "This also ends these manual blocks"
	agent := newFakeAgent(t)
	socket, _ := runAgent(t, agent)
	admin := serveBehindProxy(t, socket, os.Getuid()).asUser(roleAdmin, "bob")
	blockManually := func(prefix, reason string) {
		t.Helper()
		if _, err := agent.Block("root", netip.MustParsePrefix(prefix), time.Hour, false, reason); err != nil {
			t.Fatal(err)
		}
	}

	blockManually("198.19.0.0/16", "wider")
	blockManually("198.19.5.0/24", "itself")
	blockManually("198.19.6.1/32", "outside")
	wantLacks(t, "page of a network without inner blocks", admin.get("/?q=198.19.5.0/24").text, notice)

	blockManually("198.19.5.9/32", "inside")
	admin.get("/?q=198.19.5.0/24").want(http.StatusOK, notice, "\n198.19.5.9 (inside).")

	for i := range maxShownInnerBlocks + 2 {
		blockManually(fmt.Sprintf("198.19.5.%d/32", 100+i), "inside")
	}
	_, list, _ := strings.Cut(admin.get("/?q=198.19.5.0/24").text, notice)
	list, _, _ = strings.Cut(list, "</p>")
	wantContains(t, "long list", list, ", and 3 more.")
	if got := strings.Count(list, "(inside)"); got != maxShownInnerBlocks {
		t.Errorf("the list has %d blocks, want %d: %s", got, maxShownInnerBlocks, list)
	}

	// The helpdesk may unblock an IPv6 /64 too.
	blockManually("2001:db8:1:2::9/128", "one host")
	admin.asUser(roleHelpdesk, "alice").get("/?q=2001:db8:1:2::77").want(http.StatusOK, "2001:db8:1:2::9 (one host)")
}
