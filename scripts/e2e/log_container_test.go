//go:build linux

package e2e

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestLogIsFollowedWhenContainerIsRecreated recreates the MTA's container under the same name during an attack. The
// container logs in UTC, while the host is in India's time zone. Events from both containers must add up and have the
// right times, and a legitimate sender's mail must be accepted throughout.
func TestLogIsFollowedWhenContainerIsRecreated(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	const zone = "Asia/Kolkata"
	_, err := time.LoadLocation(zone)
	testenv.Require(t, testenv.Feature("time zone data", err))

	options := lab.Options{Main: map[string]string{"import_environment": "MAIL_CONFIG MAIL_DEBUG MAIL_LOGTAG TZ=UTC"}}
	r := newRig(t, options, "logs: [{docker: mailserver}]\n")
	docker := newDockerStub(r)
	docker.startContainer("mailserver", "aaaaaaaaaaaa")
	r.env = append(r.env, "TZ="+zone)
	startTime := time.Now().Truncate(time.Second) // syslog timestamps have a resolution of one second
	r.start()

	const messages = 20
	legitimate := make(chan lab.LegitimateResult, 1)
	go func() {
		o := lab.LegitimateOptions{Talk: longTimeouts, Messages: messages, Interval: 50 * time.Millisecond}
		legitimate <- r.sendMail(lab.Legitimate4, mxAddr, o)
	}()

	// One attack begins in the first container and continues while there is none. Another hits the second container.
	const few, many = 5, 40 // unknown recipients: too few for a block, and more than enough
	attackers := lab.Sources(lab.Attack4, 2)
	early, late := attackers[0], attackers[1]
	r.runDictionaryAttack(early, mxAddr, lab.DictionaryOptions{Talk: longTimeouts, Recipients: few})
	r.eventually("the first container's log is read", func() bool {
		return eventCount(r.why(early), "unknown_recipient") == few
	})

	docker.removeContainer()
	r.runDictionaryAttack(early, mxAddr, lab.DictionaryOptions{Talk: longTimeouts, Recipients: many})
	docker.startContainer("mailserver", "bbbbbbbbbbbb")
	r.guessRecipients(late, many)

	// Both attackers are blocked, with the right times.
	for _, a := range attackers {
		w := r.awaitBlock(a)
		if !r.connectTimesOut(a, mxAddr) {
			t.Errorf("%s is blocked but not dropped", a)
		}
		if e := w.Evidence; e == nil || e.First.Before(startTime) || e.Last.After(w.Now) {
			t.Errorf("the evidence for %s is %+v, want events between %s and %s", a, e, startTime, w.Now)
		}
		if since := w.Decision.By.Since; since.Before(startTime) {
			t.Errorf("%s is blocked since %s, want a time after %s", a, since, startTime)
		}
	}

	got := <-legitimate
	if got.Accepted != messages {
		t.Errorf("%d legitimate messages were accepted, want %d: %+v", got.Accepted, messages, got)
	}
	r.expectNoBlockEntry("after its deliveries", lab.Legitimate4)

	r.eventually("all deliveries in both containers are counted", func() bool {
		known := r.why(lab.Legitimate4).Known
		return known != nil && known.Accepted == messages
	})
}

// dockerStub imitates dockerd's json-file log driver for one container. It writes to a directory that is mounted at
// /var/lib/docker for the rig's agent only.
type dockerStub struct {
	r           *rig
	dir         string // Docker's containers directory
	mu          sync.Mutex
	containerID string // empty while no container exists
	copiedBytes int64  // length of the MTA log already copied to a container log
}

// mountDockerDirScript replaces /var/lib by an empty directory, mounts $0 at /var/lib/docker, and runs its arguments.
const mountDockerDirScript = `mount -t tmpfs none /var/lib && mkdir /var/lib/docker && ` +
	`mount --bind "$0" /var/lib/docker && exec "$@"`

// newDockerStub returns a stub without a container. It copies the MTA's log in the background until the test ends.
func newDockerStub(r *rig) *dockerStub {
	r.t.Helper()
	root := filepath.Join(r.dir, "docker")
	d := &dockerStub{r: r, dir: filepath.Join(root, "containers")}
	if err := os.MkdirAll(d.dir, 0o700); err != nil {
		r.t.Fatal(err)
	}

	r.commandPrefix = []string{"unshare", "-m", "sh", "-c", mountDockerDirScript, root}

	var copying sync.WaitGroup
	copying.Go(func() {
		for ; r.t.Context().Err() == nil; time.Sleep(5 * time.Millisecond) {
			if err := d.copyNewLines(); err != nil {
				r.t.Error("write what a container logs:", err)
				return
			}
		}
	})
	r.t.Cleanup(copying.Wait)
	return d
}

// dockerLogRecord is one line of a container's JSON log.
type dockerLogRecord struct {
	Log    string    `json:"log"`
	Stream string    `json:"stream"`
	Time   time.Time `json:"time"`
}

// copyNewLines appends the lines that the MTA has logged since the last call to the container's JSON log.
func (d *dockerStub) copyNewLines() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.containerID == "" {
		return nil
	}

	from, err := os.Open(d.r.mta.LogPath())
	if err != nil {
		return err
	}
	defer from.Close()
	const maxLogSize = 1 << 30
	text, err := io.ReadAll(io.NewSectionReader(from, d.copiedBytes, maxLogSize))
	if err != nil {
		return err
	}

	var out []byte
	for line := range bytes.Lines(text) {
		if !bytes.HasSuffix(line, []byte("\n")) {
			break // the MTA is still writing this line
		}
		d.copiedBytes += int64(len(line))
		record, err := json.Marshal(dockerLogRecord{Log: string(line), Stream: "stdout", Time: time.Now().UTC()})
		if err != nil {
			return err
		}
		out = append(out, record...)
		out = append(out, '\n')
	}

	path := filepath.Join(d.dir, d.containerID, d.containerID+"-json.log")
	to, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = to.Write(out)
	return errors.Join(err, to.Close())
}

// startContainer creates the metadata files of a running container.
func (d *dockerStub) startContainer(name, id string) {
	d.r.t.Helper()
	d.mu.Lock()
	defer d.mu.Unlock()

	const hostConfig = `{"LogConfig":{"Type":"json-file"}}`
	config := fmt.Sprintf(`{"State":{"Running":true},"ID":%q,"Name":"/%s"}`, id, name)
	dir := filepath.Join(d.dir, id)
	mustSucceed(d.r.t, os.Mkdir(dir, 0o700))
	mustSucceed(d.r.t, os.WriteFile(filepath.Join(dir, "hostconfig.json"), []byte(hostConfig), 0o600))
	mustSucceed(d.r.t, os.WriteFile(filepath.Join(dir, "config.v2.json"), []byte(config), 0o600))

	d.containerID = id
}

// removeContainer deletes the current container and its log.
func (d *dockerStub) removeContainer() {
	d.r.t.Helper()
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := os.RemoveAll(filepath.Join(d.dir, d.containerID)); err != nil {
		d.r.t.Fatal(err)
	}
	d.containerID = ""
}
