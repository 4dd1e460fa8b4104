package web

import (
	"fmt"
	"testing"

	"github.com/mxshield/mxshield/scripts/testenv/browser"
)

func TestQuestionStoreEvictsOldest(t *testing.T) {
	var store questionStore
	var ids []string
	for i := range 3 * maxQuestions {
		ids = append(ids, store.add(fmt.Sprint(i)))
	}

	const evicted = 2 * maxQuestions
	for i := range evicted {
		if _, err := store.get(ids[i]); err == nil {
			t.Errorf("question %d is still stored, want it evicted", i)
		}
	}
	for i := evicted; i < len(ids); i++ {
		text, err := store.get(ids[i])
		if want := fmt.Sprint(i); err != nil || text != want {
			t.Errorf("question %d = %q, %v; want %q", i, text, err, want)
		}
	}
	if len(store.recent) != maxQuestions {
		t.Errorf("the store holds %d questions, want %d", len(store.recent), maxQuestions)
	}
}

// TestBackButtonWorksWithoutEmailAddressInURL looks up an email address, opens one of its senders and navigates back.
// No URL may contain the email address.
func TestBackButtonWorksWithoutEmailAddressInURL(t *testing.T) {
	b := browser.Start(t)
	socket, _ := runAgent(t, newFakeAgent(t))
	at := freePort(t)
	wantPage := func(words string) {
		t.Helper()
		wantContains(t, "page", b.Text(), words)
		wantLacks(t, "URL", fmt.Sprint(b.Eval("location.href")), "partner")
	}
	const blocked = "Yes, we are blocking this sender"

	b.Open(startServer(t, Options{Listen: at, Socket: socket}))
	b.Fill("#text", "news@partner.example")
	b.PressEnter()
	wantPage(blocked)

	b.Open("http://" + at + "/?q=192.0.2.25")
	wantPage("No, we are not blocking this sender")

	// The first page is shown again, and can also be reloaded.
	b.Back()
	b.WaitUntil(`document.readyState == "complete" && document.body.innerText.includes("` + blocked + `")`)
	b.Reload()
	wantPage(blocked)
}
