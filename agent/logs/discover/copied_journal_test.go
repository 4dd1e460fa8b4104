package discover

import (
	"fmt"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/logs/journal"
	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
)

// Both lines of the file have the same timestamp, so only the journal can tell which of them was read.
func TestFileCheckpointIsExactIfJournalctlIsTerminated(t *testing.T) {
	at := time.Now().Add(-time.Minute).Truncate(time.Second)
	h := newMailHost(t)
	first := logtest.SyslogLine(at, "read")
	h.writeFile("mail.log", time.Minute, first, logtest.SyslogLine(at, "unread"))
	path := h.opts.underRoot("mail.log")

	record := logtest.JournalJSON("MESSAGE", "read", "__REALTIME_TIMESTAMP", fmt.Sprint(at.UnixMicro()))
	journalctl := logtest.FakeCommand(t, `mkdir "$0.ran" && kill $$; echo '`+record+`'`)
	options := journal.Options{Command: []string{journalctl}}
	in := newCopiedJournal(Log{Copies: []string{path}}, tail.FileOptions{}, nil, options)

	checkpoints := FileCheckpoints(t.Context(), in, stream.Checkpoint{Time: at.UnixMicro()}.Encode())
	checkpoint, err := stream.DecodeCheckpoint(checkpoints[fileID(path)])
	must(t, err)
	if got, want := checkpoint.Files[0].Offset, int64(len(first)+1); got != want {
		t.Errorf("the file resumes at offset %d, want %d", got, want)
	}
}
