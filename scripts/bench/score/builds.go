package main

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/mxshield/mxshield/scripts/loggen/traffic"
)

// builds are the programs of a comparison.
type builds struct {
	dir    string      // for logs
	agents [2]string   // old, new
	config [2]string   // files
	text   [2]string   // what stands in them for every log
	quiet  [2][]string // flags that keep replay from asking the DNS about made-up hosts
}

func build(ctx context.Context, dir string, o options) (*builds, error) {
	b := &builds{dir: dir}
	for i, what := range []string{o.old, o.new} {
		var err error
		if b.agents[i], err = agent(ctx, dir, what); err != nil {
			return nil, err
		}
		text := "traps: [honeypot@example.org, \"@old.example.org\"]\n"
		if i == 1 {
			text += o.with + "\n"
		}
		b.config[i], b.text[i] = filepath.Join(dir, fmt.Sprintf("mxshield%d.yaml", i)), text
		if help, _ := exec.CommandContext(ctx, b.agents[i], "replay", "--help").Output(); strings.Contains(string(help), "--no-dns") {
			b.quiet[i] = []string{"--no-dns"}
		}
	}
	return b, nil
}

// ownMX is the kind of host that is an MX of our own domains. The agent knows these from the DNS and never blocks them, whatever the score
// says; here the config names them.
const ownMX = "backup MX or filtering service"

// configure writes the configs for a log.
func (b *builds) configure(hosts []traffic.Host) error {
	var allow []string
	for _, h := range hosts {
		if h.Role == ownMX {
			allow = append(allow, fmt.Sprintf("%q", h.Prefix))
		}
	}
	for i, path := range b.config {
		text := b.text[i] + "allow: [" + strings.Join(allow, ", ") + "]\n"
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			return err
		}
	}
	return nil
}

// agent finds or makes the program of a build: a file as it is, a folder with the sources, or a revision.
func agent(ctx context.Context, dir, what string) (string, error) {
	fi, err := os.Stat(what)
	if err == nil && !fi.IsDir() {
		return filepath.Abs(what)
	}
	if err == nil {
		path := filepath.Join(dir, "agent")
		return path, goBuild(ctx, what, path, "./agent")
	}
	id, err := exec.CommandContext(ctx, "git", "rev-parse", "--short=12", "--verify", "--quiet", what+"^{commit}").Output()
	if err != nil {
		return "", fmt.Errorf("%q is neither a file nor a revision of this repository", what)
	}
	return revision(ctx, dir, strings.TrimSpace(string(id)))
}

// revision builds the agent of a commit once and keeps it.
func revision(ctx context.Context, dir, id string) (string, error) {
	path, err := filepath.Abs(filepath.Join("bin", "judge", "agent-"+id))
	if err != nil {
		return "", err
	}
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	src := filepath.Join(dir, id)
	if err := export(ctx, id, src); err != nil {
		return "", fmt.Errorf("take commit %s from git: %w", id, err)
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return "", err
	}
	return path, goBuild(ctx, src, path, "./agent")
}

// export writes the files of a commit into a folder. The checkout and git's list of worktrees stay as they are.
func export(ctx context.Context, id, dir string) error {
	cmd := exec.CommandContext(ctx, "git", "archive", "--format=tar", id)
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	err = unpack(out, dir)
	_, _ = io.Copy(io.Discard, out) // git shall not wait for a reader
	return errors.Join(err, cmd.Wait())
}

func unpack(from io.Reader, dir string) error {
	for t := tar.NewReader(from); ; {
		h, err := t.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if h.Typeflag != tar.TypeReg {
			continue
		}
		path := filepath.Join(dir, filepath.FromSlash(h.Name))
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return err
		}
		text, err := io.ReadAll(t)
		if err != nil {
			return err
		}
		if err := os.WriteFile(path, text, 0o644); err != nil {
			return err
		}
	}
}

// goBuild builds a package of the module in dir.
func goBuild(ctx context.Context, dir, out, pkg string) error {
	tool := os.Getenv("GO")
	if tool == "" {
		tool = "go"
	}
	cmd := exec.CommandContext(ctx, tool, "build", "-buildvcs=false", "-trimpath", "-o", out, pkg)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if text, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build %s in %s: %w\n%s", pkg, dir, err, text)
	}
	return nil
}
