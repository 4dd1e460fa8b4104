package web

import (
	"crypto/rand"
	"net/http"
	"sync"

	"github.com/mxshield/mxshield/agent/control"
)

// questionStore keeps the texts that were recently entered in the helpdesk's lookup form, under unguessable IDs. A page
// URL carries only the ID, because the text may be an email address or a message, which must not appear in web server
// logs. With the ID in the URL, the browser can reload the page and navigate back to it.
type questionStore struct {
	mu    sync.Mutex
	texts map[string]string
	ids   [maxQuestions]string // ring buffer of IDs in insertion order
	next  int
}

const maxQuestions = 200 // number of recent helpdesk lookup texts (questions) that are kept

func (q *questionStore) add(text string) (id string) {
	id = rand.Text()
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.texts == nil {
		q.texts = map[string]string{}
	}
	delete(q.texts, q.ids[q.next])
	q.texts[id] = text
	q.ids[q.next] = id
	q.next = (q.next + 1) % maxQuestions
	return id
}

func (q *questionStore) get(id string) (string, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	text, ok := q.texts[id]
	if !ok {
		return "", &control.Error{
			Status: http.StatusGone,
			Text:   "this lookup has expired",
			Hint:   "enter the text again",
		}
	}
	return text, nil
}
