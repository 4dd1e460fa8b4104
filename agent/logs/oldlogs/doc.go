// Package oldlogs reads logs that have already been written. It finds the rotated files of a log, decompresses them,
// and parses several logs in chronological order. Package tail follows the logs that are still being written.
//
//	files, err := oldlogs.Rotated([]string{"/var/log/mail.log"}, since)
//	...
//	lines, err := oldlogs.Read(ctx, oldlogs.Options{Files: files, Parser: parser, OnEvent: score})
//
// # Files
//
//	rotated.go      finding rotated files; dir_cache.go lists directories
//	naming.go       unusual names of rotated files
//	locations.go    the directories that have them; logrotate.go reads logrotate's config
//	decompress.go   compression formats
//	open.go         opening files, standard input and other streams
//	snapshot.go     reading the same lines twice
//	log.go          one open log; line_reader.go splits it into lines
//	read.go         Read and its options
//	positions.go    resuming an interrupted Read
//	align_years.go  choosing the year for timestamps that lack one
//	merge.go        putting the lines of several logs in chronological order
//	event_queue.go  passing events to a second goroutine; clock_steps.go corrects their times
package oldlogs
