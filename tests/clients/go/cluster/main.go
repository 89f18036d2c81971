// The cluster client of go-redis. tests/system/shards/clients/libraries.rs describes the arguments and the lines.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

var (
	ctx            = context.Background()
	pid            = strconv.Itoa(os.Getpid())
	keys           = []string{"{b}" + pid, "{c}" + pid, "{a}" + pid}
	counter, queue = keys[0] + ":counter", keys[0] + ":queue"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

func equal[T comparable](got, wanted T) {
	if got != wanted {
		log.Panicf("got %v, wanted %v", got, wanted)
	}
}

func ask(line string) {
	fmt.Println(line)
	must(fmt.Scanln(&line))
}

func checkCommands(client *redis.ClusterClient) {
	equal(len(must(client.ClusterShards(ctx).Result())), 3)
	pipeline := client.Pipeline()
	for _, key := range keys {
		pipeline.Set(ctx, key, 1, 0)
		pipeline.Incr(ctx, key)
	}
	must(pipeline.Exec(ctx))
	script := redis.NewScript("return redis.call('INCR', KEYS[1])")
	for _, key := range keys {
		equal(must(script.Run(ctx, client, []string{key}).Int()), 3)
		transaction := client.TxPipeline()
		value := transaction.Incr(ctx, key)
		must(transaction.Exec(ctx))
		equal(value.Val(), 4)
	}
	master := must(client.MasterForKey(ctx, keys[0]))
	equal(redis.HasErrorPrefix(master.MGet(ctx, keys...).Err(), "CROSSSLOT"), true)
}

func checkMessages(client *redis.ClusterClient) {
	subscriber := client.Subscribe(ctx, keys[0])
	defer subscriber.Close()
	must(subscriber.Receive(ctx))
	for _, key := range keys {
		must(must(client.MasterForKey(ctx, key)).Publish(ctx, keys[0], key).Result())
		equal(must(subscriber.ReceiveMessage(ctx)).Payload, key)
		sharded := client.SSubscribe(ctx, key)
		defer sharded.Close()
		must(sharded.Receive(ctx))
		must(client.SPublish(ctx, key, "sharded").Result())
		equal(must(sharded.ReceiveMessage(ctx)).Payload, "sharded")
	}
}

func checkMoves(client *redis.ClusterClient) (count int64) {
	popped := make(chan []string)
	go func() { popped <- must(client.BLPop(ctx, 0, queue).Result()) }()
	var isMoved atomic.Bool
	go func() {
		ask("move")
		isMoved.Store(true)
	}()
	for !isMoved.Load() {
		count++
		equal(must(client.Incr(ctx, counter).Result()), count)
		time.Sleep(5 * time.Millisecond)
	}
	must(client.RPush(ctx, queue, "job").Result())
	equal((<-popped)[1], "job")
	return count
}

func checkFailover(client *redis.ClusterClient, count int64) {
	ask("kill")
	deadline := time.Now().Add(90 * time.Second)
	for client.Get(ctx, counter).Err() != nil && time.Now().Before(deadline) {
		time.Sleep(50 * time.Millisecond)
	}
	equal(must(client.Incr(ctx, counter).Result()), count+1)
}

func main() {
	client := redis.NewClusterClient(&redis.ClusterOptions{
		Addrs:       []string{"127.0.0.1:" + os.Args[1]},
		Protocol:    must(strconv.Atoi(os.Args[2])),
		ReadTimeout: 45 * time.Second,
	})
	checkCommands(client)
	checkMessages(client)
	checkFailover(client, checkMoves(client))
}
