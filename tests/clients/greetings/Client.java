// Connects with Jedis, Lettuce or Redisson. record.py describes the arguments and the steps.
import io.lettuce.core.RedisURI;
import org.redisson.Redisson;
import org.redisson.config.Config;
import redis.clients.jedis.DefaultJedisClientConfig;

public class Client {
    record Login(String user, String password, String name) {}

    public static void main(String[] args) throws Exception {
        int port = Integer.parseInt(args[1]);
        Login login = args.length > 2 ? new Login(args[2], args[3], args[4]) : null;
        Runnable get = switch (args[0]) {
            case "Jedis" -> jedis(port, login);
            case "Lettuce" -> lettuce(port, login);
            default -> redisson(port, login);
        };
        get.run();
        System.out.println("connected");
        System.in.readAllBytes();
        get.run();
        System.exit(0);
    }

    static Runnable jedis(int port, Login login) {
        var builder = redis.clients.jedis.RedisClient.builder().hostAndPort("127.0.0.1", port);
        if (login != null) {
            builder.clientConfig(DefaultJedisClientConfig.builder()
                .user(login.user()).password(login.password()).clientName(login.name()).build());
        }
        var client = builder.build();
        return () -> client.get("key");
    }

    static Runnable lettuce(int port, Login login) {
        var uri = RedisURI.Builder.redis("127.0.0.1", port);
        if (login != null) {
            uri.withAuthentication(login.user(), login.password()).withClientName(login.name());
        }
        var commands = io.lettuce.core.RedisClient.create(uri.build()).connect().sync();
        return () -> commands.get("key");
    }

    static Runnable redisson(int port, Login login) {
        var config = new Config();
        var server = config.useSingleServer().setAddress("redis://127.0.0.1:" + port);
        if (login != null) {
            config.setUsername(login.user()).setPassword(login.password());
            server.setClientName(login.name());
        }
        var bucket = Redisson.create(config).getBucket("key");
        return bucket::get;
    }
}
