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
	if _, err := time.LoadLocation(zone); err != nil {
		t.Skip("skipped: ", err)
	}
	r := newRig(t, lab.Options{Main: map[string]string{"import_environment": "MAIL_CONFIG MAIL_DEBUG MAIL_LOGTAG TZ=UTC"}}, "logs: [{docker: mailserver}]\n")
	d := newDockerStub(r)
	d.startContainer("mailserver", "aaaaaaaaaaaa")
	r.env = append(r.env, "TZ="+zone)
	startTime := time.Now().Truncate(time.Second) // syslog timestamps have a resolution of one second
	r.start()

	src := lab.Sources(lab.Attack4, 2)
	legitimate := make(chan lab.LegitimateResult, 1)
	go func() {
		legitimate <- lab.SendLegitimateMail(t.Context(), r.topology.Net, lab.Legitimate4, mxAddr, lab.LegitimateOptions{Talk: longTimeouts, Messages: 20, Interval: 50 * time.Millisecond})
	}()
	const few = 5 // too few unknown recipients for a block
	guess := func(i, n int) {
		lab.RunDictionaryAttack(t.Context(), r.topology.Net, src[i], mxAddr, lab.DictionaryOptions{Talk: shortTimeouts, Recipients: n})
	}
	guess(0, few)
	r.eventually("the first container's log is read", func() bool {
		return eventCount(r.why(src[0]), "unknown_recipient") == few
	})
	d.removeContainer()
	guess(0, 40)
	d.startContainer("mailserver", "bbbbbbbbbbbb")
	guess(1, 40)
	for _, a := range src {
		w := r.awaitBlock(a)
		if !r.connectTimesOut(a, mxAddr) {
			t.Errorf("%s is blocked but not dropped", a)
		}
		if e := w.Evidence; e == nil || e.First.Before(startTime) || e.Last.After(w.Now) || w.Decision.By.Since.Before(startTime) {
			t.Errorf("%s first connected after %s, but why reports: %+v, %+v", a, startTime, e, w.Decision.By)
		}
	}
	if h := <-legitimate; h.Accepted != 20 || r.why(lab.Legitimate4).Decision.Drop {
		t.Errorf("legitimate sender: %+v, %s", h, r.why(lab.Legitimate4).Words)
	}
	r.eventually("all deliveries in both containers are counted", func() bool {
		k := r.why(lab.Legitimate4).Known
		return k != nil && k.Accepted == 20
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

func newDockerStub(r *rig) *dockerStub {
	r.t.Helper()
	root := filepath.Join(r.dir, "docker")
	d := &dockerStub{r: r, dir: filepath.Join(root, "containers")}
	if err := os.MkdirAll(d.dir, 0o700); err != nil {
		r.t.Fatal(err)
	}
	r.commandPrefix = []string{"unshare", "-m", "sh", "-c", `mount -t tmpfs none /var/lib && mkdir /var/lib/docker && mount --bind "$0" /var/lib/docker && exec "$@"`, root}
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
	text, err := io.ReadAll(io.NewSectionReader(from, d.copiedBytes, 1<<30))
	if err != nil {
		return err
	}
	var out []byte
	for line := range bytes.Lines(text) {
		if !bytes.HasSuffix(line, []byte("\n")) {
			break
		}
		d.copiedBytes += int64(len(line))
		record, err := json.Marshal(struct {
			Log    string    `json:"log"`
			Stream string    `json:"stream"`
			Time   time.Time `json:"time"`
		}{string(line), "stdout", time.Now().UTC()})
		if err != nil {
			return err
		}
		out = append(append(out, record...), '\n')
	}
	to, err := os.OpenFile(filepath.Join(d.dir, d.containerID, d.containerID+"-json.log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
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
	dir := filepath.Join(d.dir, id)
	if err := errors.Join(os.Mkdir(dir, 0o700),
		os.WriteFile(filepath.Join(dir, "hostconfig.json"), []byte(`{"LogConfig":{"Type":"json-file"}}`), 0o600),
		os.WriteFile(filepath.Join(dir, "config.v2.json"), fmt.Appendf(nil, `{"State":{"Running":true},"ID":%q,"Name":"/%s"}`, id, name), 0o600)); err != nil {
		d.r.t.Fatal(err)
	}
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
