// Redisson and Lettuce read from replicas, which they find through Sentinel. tests/system/failover/replica_readers.rs describes the
// arguments and the lines.

import io.lettuce.core.ReadFrom;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.ScriptOutputType;
import io.lettuce.core.codec.StringCodec;
import io.lettuce.core.masterreplica.MasterReplica;
import java.net.URI;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.ConcurrentModificationException;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.concurrent.TimeUnit;
import org.redisson.Redisson;
import org.redisson.api.stream.StreamAddArgs;
import org.redisson.api.stream.StreamMessageId;
import org.redisson.api.stream.StreamRangeArgs;
import org.redisson.config.Config;

public class Readers {
    static final long PAUSE_MS = 3;
    static final int LETTUCE_THREADS = 6;
    /** How often each error has occurred. */
    static final Map<String, Integer> ERRORS = new ConcurrentSkipListMap<>();

    record Use(String name, Object expected, Callable<Object> read) {}

    /**
     * Lettuce 7.9 chooses a replica from a list that its refresh empties and refills, and takes no lock for that choice. So the choice can
     * fail with any Sentinel, before a command is sent. The message then shows the list empty, or with the replica that Lettuce has missed.
     */
    static boolean isRaceInLettuce(Exception error) {
        if (error instanceof ConcurrentModificationException) {
            return Arrays.stream(error.getStackTrace()).anyMatch(frame -> frame.getClassName().startsWith("io.lettuce.core.ReadFromImpl"));
        }
        return String.valueOf(error.getMessage()).matches("Cannot determine a node to read \\(Known nodes: \\[(\\]|.*role=REPLICA).*");
    }

    /** Repeats the uses of one library. */
    static class Reader extends Thread {
        final List<Use> uses = new ArrayList<>();
        volatile long passes;

        Reader(String library) {
            super(library);
        }

        void use(String name, Object expected, Callable<Object> read) {
            uses.add(new Use(getName() + " " + name, expected, read));
        }

        @Override
        public void run() {
            for (; ; passes++) {
                for (Use use : uses) {
                    try {
                        Thread.sleep(PAUSE_MS);
                        Object value = use.read().call();
                        if (!use.expected().equals(value)) throw new IllegalStateException("read " + value);
                    } catch (Exception error) {
                        if (isRaceInLettuce(error)) continue;
                        ERRORS.merge(use.name() + ": " + error.toString().split("\\n|channel:")[0], 1, Integer::sum);
                    }
                }
            }
        }

        /** Waits for a pass that begins after this call. */
        void awaitPass() throws InterruptedException {
            for (long wanted = passes + 2; passes < wanted; ) Thread.sleep(10);
        }
    }

    /** Redisson reads from replicas by default. Only Redisson sends ZSCORE. */
    static Reader redisson(String[] sentinels) {
        var config = new Config();
        config.useSentinelServers().setMasterName("mymaster").addSentinelAddress(sentinels);
        var client = Redisson.create(config);
        var reader = new Reader("Redisson");

        var bucket = client.<String>getBucket("bucket");
        bucket.set("value");
        reader.use("RBucket.get", "value", bucket::get);
        reader.use("RBucket.isExists", true, bucket::isExists);
        reader.use("RBucket.remainTimeToLive", -1L, bucket::remainTimeToLive);
        reader.use("RBuckets.get", Map.of("bucket", "value"), () -> client.getBuckets().get("bucket", "absent"));

        var list = client.<String>getList("list");
        list.addAll(List.of("a", "b", "c", "b"));
        reader.use("RList.get", "b", () -> list.get(1));
        reader.use("RList.contains", true, () -> list.contains("c"));
        reader.use("RList.containsAll", true, () -> list.containsAll(List.of("a", "c")));
        reader.use("RList.indexOf", 1, () -> list.indexOf("b"));
        reader.use("RList.lastIndexOf", 3, () -> list.lastIndexOf("b"));
        reader.use("RList.readAll", List.of("a", "b", "c", "b"), list::readAll);

        var map = client.<String, String>getMap("map");
        map.putAll(Map.of("f", "1", "g", "2"));
        reader.use("RMap.get", "1", () -> map.get("f"));
        reader.use("RMap.containsKey", true, () -> map.containsKey("g"));
        reader.use("RMap.containsValue", true, () -> map.containsValue("2"));
        reader.use("RMap.readAllMap", Map.of("f", "1", "g", "2"), map::readAllMap);
        reader.use("RMap.keySet", Set.of("f", "g"), () -> Set.copyOf(map.keySet()));

        var cache = client.<String, String>getMapCache("cache");
        cache.put("f", "1", 1, TimeUnit.DAYS);
        reader.use("RMapCache.get", "1", () -> cache.get("f"));
        reader.use("RMapCache.remainTimeToLive", true, () -> cache.remainTimeToLive("f") > 0);
        reader.use("RMapCache.keySet", Set.of("f"), () -> Set.copyOf(cache.keySet()));

        var set = client.<String>getSet("set");
        set.addAll(List.of("a", "b"));
        reader.use("RSet.contains", true, () -> set.contains("a"));
        reader.use("RSet.readAll", Set.of("a", "b"), set::readAll);
        var setCache = client.<String>getSetCache("set-cache");
        setCache.add("a", 1, TimeUnit.DAYS);
        reader.use("RSetCache.contains", true, () -> setCache.contains("a"));

        var scores = client.<String>getScoredSortedSet("scores");
        scores.addAll(Map.of("a", 1.0, "b", 2.0));
        reader.use("RScoredSortedSet.getScore", 2.0, () -> scores.getScore("b"));
        reader.use("RScoredSortedSet.first", "a", scores::first);
        reader.use("RScoredSortedSet.valueRange", List.of("a", "b"), () -> List.copyOf(scores.valueRange(0, -1)));

        var multimap = client.<String, String>getSetMultimap("multimap");
        multimap.put("k", "v");
        reader.use("RSetMultimap.containsKey", true, () -> multimap.containsKey("k"));
        reader.use("RSetMultimap.size", 1, multimap::size);

        var stream = client.<String, String>getStream("stream");
        var id = stream.add(StreamAddArgs.entry("f", "v"));
        var everything = StreamRangeArgs.startId(StreamMessageId.MIN).endId(StreamMessageId.MAX);
        reader.use("RStream.size", 1L, stream::size);
        reader.use("RStream.range", Map.of(id, Map.of("f", "v")), () -> stream.range(everything));

        var filter = client.<String>getBloomFilter("filter");
        filter.tryInit(1000, 0.01);
        filter.add("a");
        reader.use("RBloomFilter.contains", true, () -> filter.contains("a"));
        reader.use("RBloomFilter.count", 1L, filter::count);
        return reader;
    }

    /** Only Lettuce sends GETRANGE. */
    static Reader lettuce(String[] sentinels) {
        var uri = RedisURI.builder().withSentinelMasterId("mymaster");
        for (String sentinel : sentinels) uri.withSentinel(URI.create(sentinel).getHost(), URI.create(sentinel).getPort());
        var connection = MasterReplica.connect(RedisClient.create(), StringCodec.UTF8, uri.build());
        // This setting never falls back to the master.
        connection.setReadFrom(ReadFrom.REPLICA);
        var redis = connection.sync();
        redis.set("text", "value");
        redis.hset("hash", "f", "1");
        redis.rpush("queue", "a", "b");

        var reader = new Reader("Lettuce");
        reader.use("get", "value", () -> redis.get("text"));
        reader.use("getrange", "val", () -> redis.getrange("text", 0, 2));
        reader.use("exists", 2L, () -> redis.exists("text", "absent", "hash"));
        reader.use("hgetall", Map.of("f", "1"), () -> redis.hgetall("hash"));
        reader.use("lrange", List.of("a", "b"), () -> redis.lrange("queue", 0, -1));
        reader.use("time", 2, () -> redis.time().size());
        byte[] script = "return redis.call('GET', KEYS[1])".getBytes();
        reader.use("evalReadOnly", "value", () -> redis.evalReadOnly(script, ScriptOutputType.VALUE, new String[] {"text"}));
        return reader;
    }

    static void follow(String[] sentinels) throws InterruptedException {
        var lettuce = lettuce(sentinels);
        var readers = new ArrayList<>(List.of(redisson(sentinels), lettuce));
        // An application's threads share one Lettuce connection, so several reads are in flight when it closes.
        for (int count = 1; count < LETTUCE_THREADS; count++) {
            var another = new Reader(lettuce.getName());
            another.uses.addAll(lettuce.uses);
            readers.add(another);
        }
        System.out.println("written");
        var lines = new Scanner(System.in);
        lines.nextLine();
        readers.forEach(Thread::start);
        while (lines.nextLine().equals("check")) {
            for (Reader reader : readers) reader.awaitPass();
            ERRORS.forEach((error, count) -> System.out.println(count + " times " + error));
            System.out.println("checked");
        }
        for (Reader reader : readers) {
            System.out.printf("%s has made %d passes over %d uses%n", reader.getName(), reader.passes, reader.uses.size());
        }
    }

    /** The libraries' threads would keep the process alive. */
    public static void main(String[] args) {
        try {
            follow(args);
        } catch (Throwable error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }
}
