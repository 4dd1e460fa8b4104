// Package tail follows mail server logs in files, glob patterns, the systemd journal, containers, a syslog socket and
// standard input. It delivers complete lines in batches to a single consumer and does not interpret them.
//
// Each Batch carries a Checkpoint that covers all lines up to the end of the batch. The consumer should commit it
// together with the effects of those lines, and pass the last committed checkpoint to Run after a restart. No line is
// then lost or counted twice, apart from the exceptions documented at File.
//
//	in := tail.NewFile("/var/log/mail.log", tail.FileOptions{Log: log})
//	out := make(chan tail.Batch)
//	go func() { done <- in.Run(ctx, checkpoint, out) }()
//	for b := range out { process(b.Lines); commit(b.Input, b.Checkpoint) }
//
// # Files
//
//	tail.go          Input, Batch and Status; output.go delivers the batches of every input
//	file*            log files: polling, reading, rotation, resuming, edited copies, compressed files, glob patterns
//	journal*         the systemd journal, read through journalctl
//	container*       container logs
//	syslog*          the syslog socket
//	stdin.go         standard input
//	discover*        finding the logs of the installed mail servers
//	reverse*         reading logs backwards
//	history*         the older logs of an input, and how far back they go
//	inotify*         change notifications for directories
//	pace*            how often an input is read
//	checkpoint.go    the encoding of checkpoints
//	synchronizer.go  keeping several inputs at about the same log time
//
// Package record decodes the records of containers and of the journal. Package oldlogs finds and decompresses rotated
// files. Package mtaconf queries the other settings of the mail server.
package tail
