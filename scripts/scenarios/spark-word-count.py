"""The job of `spark`: converts MOUNT/text to Parquet, and counts the words in the Parquet.

Usage: spark-submit spark-word-count.py MOUNT
"""

import importlib
import os
import sys

WORKERS = 2
PARTITIONS = 8


def main(mount: str) -> None:
    sql = importlib.import_module("pyspark.sql")
    functions = importlib.import_module("pyspark.sql.functions")
    spark = (
        sql.SparkSession.builder.appName("word count")
        .config("spark.sql.shuffle.partitions", PARTITIONS)
        # Wait for both workers before the first task starts.
        .config("spark.cores.max", WORKERS)
        .config("spark.scheduler.minRegisteredResourcesRatio", 1)
        .config("spark.scheduler.maxRegisteredResourcesWaitingTime", "10min")
        .getOrCreate()
    )
    # Each mount has its own device number.
    tasks = spark.sparkContext.parallelize(range(PARTITIONS), PARTITIONS)
    devices = set(tasks.map(lambda _: os.stat(mount).st_dev).collect()) | {os.stat(mount).st_dev}
    if len(devices) != WORKERS + 1:
        sys.exit(f"the driver and the workers use {len(devices)} mounts instead of {WORKERS + 1}")

    lines = spark.read.text(f"file://{mount}/text", recursiveFileLookup=True)
    lines.repartition(PARTITIONS).write.parquet(f"file://{mount}/lines")
    table = spark.read.parquet(f"file://{mount}/lines")
    words = table.select(functions.explode(functions.split("value", r"\s+")).alias("word"))
    counts = words.where("word != ''").groupBy("word").count()
    counts.select(functions.concat_ws("\t", "word", "count")).write.text(f"file://{mount}/counts")
    print(f"spark: {table.count()} lines in Parquet, on {len(devices)} mounts")
    spark.stop()


if __name__ == "__main__":
    main(sys.argv[1])
