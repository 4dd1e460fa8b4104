package web

import (
	"crypto/rand"
	"net/http"
	"slices"
	"sync"

	"github.com/mxshield/mxshield/agent/control"
)

// questionStore keeps the texts that were recently entered in the helpdesk's lookup form, under unguessable IDs. A page
// URL carries only the ID, because the text may be a login name, an email address or a message, which must not appear
// in web server logs. With the ID in the URL, the browser can reload the page and navigate back to it.
type questionStore struct {
	mu     sync.Mutex
	recent []question // oldest first
}

type question struct{ id, text string }

const maxQuestions = 200 // number of recent helpdesk lookup texts (questions) that are kept

var errQuestionExpired = &control.Error{
	Status: http.StatusGone,
	Text:   "this lookup has expired",
	Hint:   "enter the text again",
}

// add stores text, and returns its ID, which needs no escaping in a URL. A full store drops the oldest text.
func (s *questionStore) add(text string) (id string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if len(s.recent) == maxQuestions {
		s.recent = slices.Delete(s.recent, 0, 1)
	}
	id = rand.Text()
	s.recent = append(s.recent, question{id, text})
	return id
}

// get returns the text with the given ID, or errQuestionExpired.
func (s *questionStore) get(id string) (string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, q := range s.recent {
		if q.id == id {
			return q.text, nil
		}
	}
	return "", errQuestionExpired
}
