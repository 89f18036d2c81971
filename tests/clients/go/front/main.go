// go-redis without resending. tests/system/privileged/three_hosts/front.rs describes the arguments and the lines.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

func main() {
	ctx := context.Background()
	client := redis.NewClient(&redis.Options{
		Addr: "127.0.0.1:" + os.Args[1], Username: os.Args[2], Password: os.Args[3], DB: 1, ReadTimeout: 20 * time.Second, MaxRetries: -1,
	})
	script := redis.NewScript("return redis.call('INCR', KEYS[1]) -- go-redis")
	var isOver atomic.Bool
	go func() {
		_, _ = fmt.Scanln()
		isOver.Store(true)
	}()
	writes := int64(0)
	for ; !isOver.Load(); writes += 3 {
		first, err := script.Run(ctx, client, []string{"go-redis"}).Int64()
		if err != nil {
			log.Fatal(err)
		}
		pipeline := client.Pipeline()
		second, third := pipeline.Incr(ctx, "go-redis"), script.EvalSha(ctx, pipeline, []string{"go-redis"})
		if _, err := pipeline.Exec(ctx); err != nil || first != writes+1 || second.Val() != writes+2 || third.Val() != writes+3 {
			log.Fatal("after ", writes, " writes: ", first, second, third, err)
		}
		if writes == 0 {
			fmt.Println("ready")
		}
		time.Sleep(5 * time.Millisecond)
	}
	fmt.Println(writes, "writes, no error")
}
