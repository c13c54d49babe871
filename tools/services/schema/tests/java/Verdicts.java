import java.nio.file.Files;
import java.nio.file.Path;
import org.apache.avro.Schema;
import org.apache.avro.SchemaCompatibility;

/** For each line READER TAB WRITER of a file, prints Java Avro's verdict and its text of the reader. */
public class Verdicts {
    public static void main(String[] arguments) throws Exception {
        for (String line : Files.readAllLines(Path.of(arguments[0]))) {
            String[] pair = line.split("\t");
            Schema reader;
            Schema writer;
            try {
                reader = new Schema.Parser().parse(pair[0]);
                writer = new Schema.Parser().parse(pair[1]);
            } catch (RuntimeException invalid) {
                System.out.println("INVALID");
                continue;
            }
            System.out.println(SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getType() + " " + reader);
        }
    }
}
