//go:build linux

// Command passdb records what Dovecot and Postfix log for right and wrong passwords, while a password database works
// and while it is down. TestRecordedPassdbLogs in agent/replay replays the recordings. Run it from the root of the
// checkout with `make passdb-logs`. It needs root.
//
// Each scenario runs in its own lab, with Dovecot 2.3 and 2.4 beside Postfix, and with auth_verbose off and on. There
// is one for each password driver that Debian ships. Users and bots log in over SMTP and IMAP, first while the database
// works and then while it is down. Some scenarios have two databases, one of which breaks. The database servers are
// real, except for the OAuth 2.0 server. Dovecot's penalty for repeated failures is off.
//
// The directory databases has a txtar archive for each database, with these files:
//
//	2.3, 2.4  the settings of that release of Dovecot; missing if the release lacks the driver
//	start     a shell script that creates the accounts and starts the database
//	stop      a shell script that breaks the database; missing if it cannot be down
//
// The recordings of a scenario are in one compressed txtar archive, which zless shows. It has a file such as
// "2.4/verbose/down" for each run and state of the database. Lines such as "# 198.18.1.1 smtp wrong-password" introduce
// the clients, and the log follows. The archives are in agent/replay/testdata/passdb.
//
// The test expects that no user is blocked, and that every bot is if a database has judged its logins. It lists the
// cases in which both write the same lines.
package main

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"sync"
	"syscall"

	"github.com/rogpeppe/go-internal/txtar"

	"github.com/mxshield/mxshield/scripts/lab"
)

const outputDir = "agent/replay/testdata/passdb"

// A release is a release of Dovecot.
type release struct {
	version string
	kind    lab.Kind
}

var releases = []release{{"2.3", lab.KindPassdb23}, {"2.4", lab.KindPassdb24}}

func main() {
	only := flag.String("only", "", "record only the scenarios that match this regular `expression`")
	parallel := flag.Int("parallel", 4, "`number` of scenarios to record at once, each with up to four servers")
	flag.Parse()

	if err := run(*only, max(1, *parallel)); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

func run(only string, parallel int) error {
	pattern, err := regexp.Compile(only)
	if err != nil {
		return fmt.Errorf("-only: %w", err)
	}
	selected, err := loadScenarios(pattern)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(outputDir, 0o755); err != nil {
		return err
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	var wg sync.WaitGroup
	slots := make(chan struct{}, parallel)
	errs := make([]error, len(selected))
	for i, s := range selected {
		slots <- struct{}{}
		wg.Go(func() {
			errs[i] = recordScenario(ctx, s)
			<-slots
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

// recordScenario records all runs of a scenario at once, and writes their archive.
func recordScenario(ctx context.Context, s scenario) error {
	var recorders []*recorder
	for _, r := range releases {
		if s.supports(r) {
			recorders = append(recorders,
				&recorder{scenario: s, release: r},
				&recorder{scenario: s, release: r, verbose: true})
		}
	}

	var wg sync.WaitGroup
	errs := make([]error, len(recorders))
	for i, r := range recorders {
		wg.Go(func() {
			if err := r.record(ctx); err != nil {
				errs[i] = fmt.Errorf("%s, %s: %w", s.name, r.name(), err)
			}
		})
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		fmt.Println("failed to record", s.name)
		return err
	}

	archive := &txtar.Archive{Comment: []byte("Recorded by `make passdb-logs`. Do not edit.\n")}
	for _, r := range recorders {
		archive.Files = append(archive.Files, r.recordings...)
	}
	fmt.Println("recorded", s.name)
	return writeCompressed(filepath.Join(outputDir, s.name+".txtar.gz"), txtar.Format(archive))
}

func writeCompressed(path string, data []byte) error {
	var compressed bytes.Buffer
	w, err := gzip.NewWriterLevel(&compressed, gzip.BestCompression)
	if err != nil {
		return err
	}
	if _, err := w.Write(data); err != nil {
		return err
	}
	if err := w.Close(); err != nil {
		return err
	}
	return os.WriteFile(path, compressed.Bytes(), 0o644)
}
