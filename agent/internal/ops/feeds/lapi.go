package feeds

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"time"
	"unique"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/lib/fetch"
	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
)

// lapi is CrowdSec's local API, as its bouncers see it: pkg/apiserver/controllers/v1/decisions.go and usagemetrics.go in CrowdSec's source
// (1.7.8).
type lapi struct {
	url    string
	key    string
	client *fetch.Client
}

const (
	maxStream  = 512 << 20 // bytes: some two million decisions
	streamTime = 2 * time.Minute
	newKey     = "`cscli bouncers add mxshield` prints a new key"
)

func newLAPI(url, key, agent string) *lapi {
	// The LAPI takes a name and a version with one slash between them for the bouncer's type and version.
	client := fetch.New(fetch.Options{Agent: agent, MaxBytes: maxStream, Timeout: streamTime, Secrets: append(secrets(url), key)})
	return &lapi{strings.TrimSuffix(url, "/"), key, client}
}

// stream is what the LAPI tells of decisions that matter here.
type stream struct {
	bans []banned
	over []netip.Prefix
}

// banned is a decision that begins.
type banned struct {
	prefix netip.Prefix
	origin string // for the usage metrics
	lasts  time.Duration
}

// read reads an answer. There may be a million decisions, so none stays as it was told.
func (s *stream) read(from io.Reader) error {
	d := json.NewDecoder(from)
	if first, err := d.Token(); err != nil || first != json.Delim('{') {
		return cmp.Or(err, errNoList)
	}
	for d.More() {
		key, err := d.Token()
		if err != nil {
			return err
		}
		switch key {
		case "new":
			err = eachTold(d, s.begins)
		case "deleted":
			err = eachTold(d, s.ends)
		default:
			err = d.Decode(new(json.RawMessage))
		}
		if err != nil {
			return err
		}
	}
	_, err := d.Token()
	return err
}

func (s *stream) begins(t *told) {
	p, ok := t.prefix()
	lasts, err := time.ParseDuration(t.Duration)
	if ok && !t.Simulated && err == nil && lasts > 0 {
		s.bans = append(s.bans, banned{p, unique.Make(t.from()).Value(), lasts})
	}
}

func (s *stream) ends(t *told) {
	if p, ok := t.prefix(); ok {
		s.over = append(s.over, p)
	}
}

var errNoList = errors.New("there is no list of decisions in it")

// eachTold calls visit for the decisions of a list, which may also be null.
func eachTold(d *json.Decoder, visit func(*told)) error {
	if first, err := d.Token(); err != nil || first == nil {
		return err
	} else if first != json.Delim('[') {
		return errNoList
	}
	for d.More() {
		var t told
		if err := d.Decode(&t); err != nil {
			return err
		}
		visit(&t)
	}
	_, err := d.Token()
	return err
}

// told is a decision as the LAPI tells it.
type told struct {
	Duration  string `json:"duration"` // until it ends
	Origin    string `json:"origin"`
	Scenario  string `json:"scenario"`
	Scope     string `json:"scope"`
	Type      string `json:"type"`
	Value     string `json:"value"`
	Simulated bool   `json:"simulated"`
}

// stream asks for all decisions, or for what has changed since the last time. Beside those of the longest decisions the LAPI leaves out
// others about the same address, and it calls one deleted when no other is left.
func (l *lapi) stream(ctx context.Context, all bool) (*stream, error) {
	s := new(stream)
	_, err := l.do(ctx, http.MethodGet, fmt.Sprintf("/v1/decisions/stream?startup=%t&scopes=ip,range", all), nil, func(from io.Reader) error {
		err := s.read(from)
		if err == io.EOF {
			err = io.ErrUnexpectedEOF
		}
		if err != nil {
			return fmt.Errorf("its answer is not that of a LAPI: %w", err)
		}
		return nil
	})
	return s, err
}

// check finds out whether the LAPI takes the key. It takes no news away from the agent: for this request, and for none to the stream, all
// versions since 1.4 leave the time alone at which the key was used last.
func (l *lapi) check(ctx context.Context) error {
	_, err := l.do(ctx, http.MethodHead, "/v1/decisions?ip=127.0.0.1", nil, nil)
	return err
}

// do sends a request, and returns answers that are no errors. read is as in [fetch.Client.Stream].
func (l *lapi) do(ctx context.Context, method, path string, body any, read func(io.Reader) error) (*fetch.Answer, error) {
	var text []byte
	if body != nil {
		var err error
		if text, err = json.Marshal(body); err != nil {
			return nil, err
		}
	}
	r, err := http.NewRequest(method, l.url+path, bytes.NewReader(text))
	if err != nil {
		return nil, errors.New("its URL cannot be used") // the error has all of it
	}
	r.Header.Set("X-Api-Key", l.key)
	r.Header.Set("Content-Type", "application/json")
	a, err := l.client.Stream(ctx, r, read)
	switch {
	case err != nil:
		return a, err
	case a.Status == http.StatusForbidden || a.Status == http.StatusUnauthorized:
		return a, hint.New("if it stays so, "+newKey, "it does not take the key, or its database is busy (%s)", a.Says()) // it says the same for both
	case a.Status >= 300:
		return a, errors.New("it answers " + a.Says())
	}
	return a, nil
}

// key reads the key for the LAPI. No error has it.
func keyOf(f Feed) (string, error) {
	if f.KeyEnv != "" {
		if key := strings.TrimSpace(os.Getenv(f.KeyEnv)); key != "" {
			return key, nil
		}
		return "", hint.New("set it for the service: `systemctl edit mxshield-agent`", "the variable %s is not set", f.KeyEnv)
	}
	key, err := privsep.ReadKeyFile(f.KeyFile)
	return key, hint.Add(err, newKey)
}
