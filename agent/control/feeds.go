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

// A feed is an external blocklist that is loaded and replaced as a whole. Either the agent downloads it, or an operator
// uploads it. A feed does not apply to clients with mail credit, whose mail was accepted here recently.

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

	// SkippedTitle is the text before the first entry of the latest list, if it was skipped as a title.
	SkippedTitle string `json:"skipped_title,omitempty"`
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
	Feed block.FeedInfo `json:"feed"` // the feed as it was stored, or would be in a dry run
	// Known holds up to 100 listed clients that are exempt due to mail credit. In a dry run, it also holds the other
	// known clients, such as those with only logins.
	Known []netip.Prefix `json:"known,omitempty"`
	Words string         `json:"words,omitempty"` // description of the effect, for a dry run
	// Unenforced is the error text if some prefixes could not be written to the kernel, usually because a table is
	// full.
	Unenforced string `json:"unenforced,omitempty"`
}

const (
	maxFeedSize    = 256 << 20          // maximum size of an uploaded feed in bytes
	maxFeedLineLen = 1 << 10            // maximum length of a feed line in bytes
	defaultFeedTTL = 7 * 24 * time.Hour // lifetime of a feed that is not replaced earlier
)

func handleFeeds(agent Agent, _ *request) (any, error) { return agent.Feeds(), nil }

func handleSetFeed(agent Agent, r *request) (any, error) {
	feed, err := parseFeedRequest(r)
	if err != nil {
		return nil, err
	}
	list, err := ReadPrefixes(http.MaxBytesReader(nil, r.Body, maxFeedSize))
	if err != nil {
		return nil, err
	}

	// An empty list may be the result of a failed download, and would remove all blocks of the previous list.
	if list.Len() == 0 {
		return nil, badRequest("the list is empty; the feed was not changed",
			"check that the download succeeded; to delete a feed, run `mxshieldctl feed remove`")
	}

	if clientDisconnected(r.Context()) {
		return nil, errClientDisconnected
	}
	return agent.SetFeed(r.actor(), feed, list)
}

func handleRemoveFeed(agent Agent, r *request) (any, error) {
	name := r.PathValue("name")
	err := agent.RemoveFeed(r.actor(), name)
	return Done{Words: "feed " + name + " removed"}, err
}

func handleAcceptFeed(agent Agent, r *request) (any, error) {
	return agent.AcceptFeed(r.actor(), r.PathValue("name"))
}

// parseFeedRequest parses a URL such as /v1/feeds/attackers?for=3d&reason=test&dry_run=1.
func parseFeedRequest(r *request) (feed FeedRequest, err error) {
	params := r.URL.Query()
	feed = FeedRequest{
		Name:   r.PathValue("name"),
		Reason: params.Get("reason"),
		DryRun: params.Get("dry_run") == "1",
	}
	if !block.IsFeedName(feed.Name) {
		return feed, badRequest(fmt.Sprintf("invalid feed name %.80q", feed.Name), "use "+block.FeedNameSyntax)
	}
	if len(feed.Reason) > maxReasonLen {
		return feed, badRequest(reasonTooLong, "")
	}

	switch text := params.Get("for"); text {
	case "":
		feed.For = defaultFeedTTL
	case "forever":
		feed.For = 0 // no expiry
	default:
		feed.For, err = block.ParseDuration(text)
		if err != nil || feed.For == 0 {
			return feed, badRequest(fmt.Sprintf("invalid duration %.40q", text),
				"use a value such as 3d, 2w or forever")
		}
	}
	return feed, nil
}

// ReadPrefixes parses one prefix per line from r, skipping blank lines.
func ReadPrefixes(r io.Reader) (list block.Prefixes, err error) {
	scanner := bufio.NewScanner(r)
	scanner.Buffer(make([]byte, 64<<10), maxFeedLineLen)

	lineNumber := 0
	for scanner.Scan() {
		lineNumber++
		line := strings.TrimSpace(scanner.Text())
		if line == "" {
			continue
		}

		p, err := block.ParsePrefix(line)
		if err == nil {
			err = list.Add(p)
		}
		if err != nil {
			help := fmt.Sprintf("use IP addresses or CIDR ranges no wider than /%d (IPv4) or /%d (IPv6)",
				block.MinFeedBits4, block.MinFeedBits6)
			return list, badRequest(fmt.Sprintf("line %d: %s", lineNumber, err), help)
		}
	}

	if err := scanner.Err(); err != nil {
		if _, ok := errors.AsType[*http.MaxBytesError](err); ok {
			return list, badRequest(fmt.Sprintf("the list is larger than %d MB", maxFeedSize>>20), "")
		}
		return list, badRequest(fmt.Sprintf("line %d: %s", lineNumber+1, truncateError(err)), "")
	}
	return list, nil
}
