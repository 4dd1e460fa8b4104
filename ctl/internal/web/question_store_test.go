package web

import (
	"fmt"
	"strings"
	"testing"
)

func TestQuestionStoreEvictsOldest(t *testing.T) {
	var q questionStore
	var names []string
	for i := range 3 * maxQuestions {
		names = append(names, q.add(fmt.Sprint(i)))
	}
	for i, name := range names {
		text, err := q.get(name)
		if retained := i >= 2*maxQuestions; (err == nil) != retained || retained && text != fmt.Sprint(i) {
			t.Errorf("question %d: %q, %v", i, text, err)
		}
	}
	if len(q.texts) != maxQuestions {
		t.Errorf("the store holds %d questions, want maxQuestions", len(q.texts))
	}
}

// TestBackButtonWorksWithoutEmailAddressInURL looks up an email address, opens one of its senders and navigates back.
// No URL may contain the email address.
func TestBackButtonWorksWithoutEmailAddressInURL(t *testing.T) {
	b := openBrowser(t)
	socket, _ := runAgent(t, newFakeAgent(t))
	at := freePort(t)
	b.open(startServer(t, Options{Listen: at, Socket: socket}))
	b.fill("#text", "news@partner.example")
	b.pressEnter()
	wantText := func(words string) {
		t.Helper()
		if text := b.text(); !strings.Contains(text, words) {
			t.Errorf("the page does not contain %q:\n%s", words, text)
		}
		if address := fmt.Sprint(b.eval("location.href")); strings.Contains(address, "partner") {
			t.Error("the email address is in " + address)
		}
	}
	wantText("Yes, we are blocking this sender")
	b.open("http://" + at + "/?q=192.0.2.25")
	wantText("No, we are not blocking this sender")
	b.back()
	b.waitUntil(`document.readyState == "complete" && document.body.innerText.includes("Yes, we are blocking this sender")`)
	b.callAndWaitForLoad("Page.reload", nil)
	wantText("Yes, we are blocking this sender")
}
