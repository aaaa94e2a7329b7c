// A job with colinmarc/hdfs, which speaks Hadoop's own protocol.
package main

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/colinmarc/hdfs/v2"
)

func main() {
	addresses := []string{os.Getenv("ADDRESS"), os.Getenv("SECOND_ADDRESS")}
	client := must(hdfs.NewClient(hdfs.ClientOptions{Addresses: addresses, User: "root"}))
	verbs := map[string]func(*hdfs.Client, string){"work": work, "write": stream, "stream": stream, "read": read}
	verbs[os.Args[1]](client, "/jobs/"+os.Args[2])
	check(client.Close())
}

func work(client *hdfs.Client, file string) {
	folder := file + ".d"
	draft, report := folder+"/draft", folder+"/report"
	check(client.Mkdir(folder, 0o755))
	out := must(client.Create(draft))
	must(out.Write(bytes.Repeat([]byte("0123456789"), 250_000)))
	finish(out)
	out = must(client.Append(draft))
	must(fmt.Fprint(out, "the end"))
	finish(out)
	check(client.Rename(draft, report))
	for _, status := range must(client.ReadDir(folder)) {
		fmt.Println(status.Name(), status.Size())
	}
	fmt.Printf("%x\n", must(must(client.Open(report)).Checksum()))
	fmt.Printf("%x\n", sha256.Sum256(must(client.ReadFile(report))))
	check(client.RemoveAll(folder))
}

func stream(client *hdfs.Client, file string) {
	out := must(client.Append(file))
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		must(fmt.Fprintln(out, input.Text()))
		check(out.Sync())
		fmt.Println(input.Text())
	}
	finish(out)
}

func read(client *hdfs.Client, file string) {
	must(os.Stdout.Write(must(client.ReadFile(file))))
}

// Close doesn't wait until the NameNode knows of the last block. And after a moment without an active NameNode, the
// library refuses all calls for five seconds.
func finish(out *hdfs.FileWriter) {
	err := out.Close()
	for attempt := 0; err != nil && attempt < 120; attempt++ {
		time.Sleep(250 * time.Millisecond)
		err = out.Close()
	}
	check(err)
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
