package web

import (
	"crypto/rand"
	"net/http"
	"slices"
	"strings"
	"sync"

	"github.com/mxshield/mxshield/agent/control"
)

// questionStore keeps the texts that were recently entered in the helpdesk's lookup form, under unguessable IDs. A page
// URL carries only the ID, because the text may be a login name, an email address or a message, which must not appear
// in web server logs. With the ID in the URL, the browser can reload the page and navigate back to it.
type questionStore struct {
	mu     sync.Mutex
	recent []question // oldest first
	size   int        // bytes of text in recent
}

type question struct{ id, text string }

// These limit the recent helpdesk lookup texts (questions) that are kept.
const (
	maxQuestions  = 200
	maxStoredSize = 12 << 20 // bytes in all texts
)

var errQuestionExpired = &control.Error{
	Status: http.StatusGone,
	Text:   "this lookup has expired",
	Hint:   "enter the text again",
}

// add stores text, and returns its ID, which needs no escaping in a URL. A full store drops the oldest texts.
func (s *questionStore) add(text string) (id string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	id = rand.Text()
	s.recent = append(s.recent, question{id, strings.Clone(text)}) // text may be a small part of a large request
	s.size += len(text)

	for len(s.recent) > maxQuestions || s.size > maxStoredSize {
		s.size -= len(s.recent[0].text)
		s.recent = slices.Delete(s.recent, 0, 1)
	}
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
