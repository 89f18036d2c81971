// The Sentinel client of go-redis, with or without TLS. tests/system/failover/sentinel/libraries.rs describes the arguments and the lines.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

func connect(replicaOnly bool) *redis.Client {
	options := &redis.FailoverOptions{MasterName: "mymaster", SentinelAddrs: os.Args[1:3], ReplicaOnly: replicaOnly}
	if len(os.Args) > 3 {
		ca, err := os.ReadFile(os.Args[3])
		if err != nil {
			log.Fatal(err)
		}
		// This one setting applies to the Sentinels, the master and the replicas.
		options.TLSConfig = &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "localhost"}
		options.TLSConfig.RootCAs.AppendCertsFromPEM(ca)
	}
	if replicaOnly {
		// Without a replica the pool falls back to the master, and stays there until the connection is too old.
		options.ConnMaxLifetime = time.Second
	}
	return redis.NewFailoverClient(options)
}

func until(what string, check func() error) {
	deadline := time.Now().Add(45 * time.Second)
	for err := check(); err != nil; err = check() {
		if time.Now().After(deadline) {
			log.Fatalf("%s: %v", what, err)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

func main() {
	ctx, key := context.Background(), fmt.Sprint("sentinel:", os.Getpid())
	master, replica := connect(false), connect(true)
	var last int64
	write := func() error {
		value, err := master.Incr(ctx, key).Result()
		if err != nil {
			return err
		}
		if value <= last {
			log.Fatalf("%d after %d", value, last)
		}
		last = value
		return nil
	}
	read := func() error {
		if role, err := replica.Do(ctx, "ROLE").Slice(); err != nil || role[0] != "slave" {
			return fmt.Errorf("role %v: %v", role, err)
		}
		if value, err := replica.Get(ctx, key).Int64(); err != nil || value != last {
			return fmt.Errorf("value %d: %v", value, err)
		}
		return nil
	}
	// go-redis does not show its master's address. The write after a killed cell proves that it has moved.
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if lines.Text() != "down" {
			until("a write", write)
		}
		if strings.HasSuffix(lines.Text(), " replica") {
			until("a read", read)
		}
		fmt.Println("ok")
	}
}
