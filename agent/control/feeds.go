package control

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// A FeedAgent is an Agent that manages feeds, which are external blocklists.
type FeedAgent interface {
	Feeds() []Feed
	SetFeed(actor string, r FeedRequest, list block.Prefixes) (FeedDone, error)
	RemoveFeed(actor, name string) error
	AcceptFeed(actor, name string) (Done, error)
}

// Feed is the status of an external blocklist. Its Since field is zero if the agent downloads the list but has not
// activated it yet.
type Feed struct {
	block.FeedInfo
	From    string         `json:"from,omitempty"`    // download source; empty for a manual feed
	Senders []netip.Prefix `json:"senders,omitempty"` // up to 10 listed clients that have mail credit
	Checked time.Time      `json:"checked,omitzero"`  // when the list was last confirmed to be current
	Next    time.Time      `json:"next,omitzero"`     // time of the next download; zero if the agent polls continuously
	Problem string         `json:"problem,omitempty"` // error of the last download attempt
	Waiting *FeedWaiting   `json:"waiting,omitempty"` // new version that awaits an operator's approval, if any
}

// FeedWaiting describes a downloaded version of a feed that takes effect only after an operator approves it.
type FeedWaiting struct {
	Since    time.Time      `json:"since"`             // when the download began waiting for approval
	Why      string         `json:"why"`               // reason why the download needs approval
	Prefixes int            `json:"prefixes"`          // number of prefixes in the downloaded list
	Known    int            `json:"known_senders"`     // number of clients with mail credit on the downloaded list
	Senders  []netip.Prefix `json:"senders,omitempty"` // up to 10 listed clients that have mail credit
}

// FeedRequest activates a feed, replacing any feed with the same name. The request body is the list, with one prefix
// per line.
type FeedRequest struct {
	Name   string
	For    time.Duration // lifetime of the feed; 0 means no expiry
	Reason string
	DryRun bool // report the effect without applying the feed
}

// FeedDone is the response to uploading a blocklist with PUT /v1/feeds/{name}.
type FeedDone struct {
	Feed  block.FeedInfo `json:"feed"`            // the feed as it was stored, or would be in a dry run
	Known []netip.Prefix `json:"known,omitempty"` // up to 100 listed clients that are exempt because they have mail credit
	Words string         `json:"words,omitempty"` // description of the effect, for a dry run
	// Unenforced is the error text if some prefixes could not be written to the kernel, usually because a table is full.
	Unenforced string `json:"unenforced,omitempty"`
}

const (
	maxFeedSize    = 256 << 20          // maximum size of an uploaded feed in bytes
	maxFeedLineLen = 1 << 10            // maximum length of a feed line in bytes
	defaultFeedTTL = 7 * 24 * time.Hour // lifetime of a feed that is not replaced earlier
)

// registerFeedRoutes adds the feed routes if the agent implements FeedAgent.
func (s *Server) registerFeedRoutes(mux *http.ServeMux) {
	agent, ok := s.agent.(FeedAgent)
	if !ok {
		return
	}
	s.handle(mux, "GET /v1/feeds", func(*http.Request) (any, error) { return agent.Feeds(), nil })
	s.handleBulk(mux, "PUT /v1/feeds/{name}", func(r *http.Request) (any, error) {
		req, list, err := readFeed(r)
		if err != nil {
			return nil, err
		}
		if clientDisconnected(r.Context()) {
			return nil, errClientDisconnected
		}
		return agent.SetFeed(credsFromContext(r.Context()).String(), req, list)
	})
	s.handle(mux, "DELETE /v1/feeds/{name}", func(r *http.Request) (any, error) {
		name := r.PathValue("name")
		err := agent.RemoveFeed(credsFromContext(r.Context()).String(), name)
		return Done{Words: "feed " + name + " removed"}, err
	})
	s.handle(mux, "POST /v1/feeds/{name}/accept", func(r *http.Request) (any, error) {
		return agent.AcceptFeed(credsFromContext(r.Context()).String(), r.PathValue("name"))
	})
}

func readFeed(r *http.Request) (req FeedRequest, list block.Prefixes, err error) {
	q := r.URL.Query()
	req = FeedRequest{
		Name:   r.PathValue("name"),
		Reason: q.Get("reason"),
		DryRun: q.Get("dry_run") == "1",
		For:    defaultFeedTTL,
	}
	if !block.IsFeedName(req.Name) {
		return req, list, badRequest(fmt.Sprintf("invalid feed name %.80q", req.Name), "use "+block.FeedNameSyntax)
	}
	if len(req.Reason) > maxReasonLen {
		return req, list, badRequest(reasonTooLong, "")
	}
	switch t := q.Get("for"); t {
	case "":
	case "forever":
		req.For = 0
	default:
		if req.For, err = block.ParseDuration(t); err != nil || req.For == 0 {
			return req, list, badRequest(fmt.Sprintf("invalid duration %.40q", t), "use a value such as 3d, 2w or forever")
		}
	}
	list, err = ReadPrefixes(http.MaxBytesReader(nil, r.Body, maxFeedSize))
	// Reject an empty list. It may be the result of a failed download, and would remove all blocks of the previous
	// list.
	if err == nil && list.Len() == 0 {
		err = badRequest("the list is empty; the feed was not changed", "check that the download succeeded; to delete a feed, run `mxshieldctl feed remove`")
	}
	return req, list, err
}

// ReadPrefixes parses one prefix per line from r, skipping blank lines.
func ReadPrefixes(r io.Reader) (list block.Prefixes, err error) {
	in := bufio.NewScanner(r)
	in.Buffer(make([]byte, 64<<10), maxFeedLineLen)
	n := 0
	for in.Scan() {
		n++
		line := strings.TrimSpace(in.Text())
		if line == "" {
			continue
		}
		p, err := block.ParsePrefix(line)
		if err == nil {
			err = list.Add(p)
		}
		if err != nil {
			return list, badRequest(fmt.Sprintf("line %d: %s", n, err), fmt.Sprintf("use IP addresses or CIDR ranges no wider than /%d (IPv4) or /%d (IPv6)", block.MinFeedBits4, block.MinFeedBits6))
		}
	}
	if err := in.Err(); err != nil {
		if _, ok := errors.AsType[*http.MaxBytesError](err); ok {
			return list, badRequest(fmt.Sprintf("the list is larger than %d MB", maxFeedSize>>20), "")
		}
		return list, badRequest(fmt.Sprintf("line %d: %s", n+1, truncateError(err)), "")
	}
	return list, nil
}
